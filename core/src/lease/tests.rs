use super::*;
use crate::id::Nanos;

fn acquire(claim: u64, ttl_ms: u64, queue: bool) -> Command {
    Command::Acquire { name: "job".into(), claim, holder: format!("h{claim}"), ttl_ms, queue }
}

fn release(owner: Owner) -> Command {
    Command::Release { name: "job".into(), owner }
}

fn holder(leases: &Leases) -> Option<(u64, u64)> {
    leases.get("job").map(|it| (it.claim, it.token))
}

#[test]
fn candidates_win_in_arrival_order_with_growing_tokens() {
    let mut leases = Leases::default();
    for claim in [7, 3, 9, 5, 3] {
        leases.apply(acquire(claim, 1000, true));
    }
    assert!(
        matches!(leases.apply(acquire(1, 1000, false)), Answer::Refused(LeaseRefusal::Held(it)) if it.waiting == 3)
    );
    leases.apply(release(Owner::Claim(9)));
    for (claim, token) in [(7, 1), (3, 2), (5, 3)] {
        assert_eq!(holder(&leases), Some((claim, token)));
        let woken: Vec<_> =
            (0..10).filter(|id| leases.has_reached("job", Until::HeldBy(*id))).collect();
        assert_eq!(woken, [claim]);
        assert!(matches!(leases.apply(release(Owner::Token(token - 1))), Answer::Refused(_)));
        leases.apply(release(Owner::Token(token)));
    }
    assert_eq!(leases.apply(release(Owner::Token(3))), Answer::Refused(LeaseRefusal::UnknownLease));
    leases.apply(acquire(7, 1000, false));
    assert_eq!((holder(&leases), leases.claim_count), (Some((7, 4)), 1));
}

#[test]
fn an_expiry_waits_a_full_ttl_and_yields_to_a_later_renewal() {
    let (mut leases, mut expiries, ms) =
        (Leases::default(), Expiries::default(), Nanos::from_millis);
    leases.apply(acquire(1, 1000, false));
    leases.apply(acquire(1, 100, false));
    assert_eq!(expiries.poll(ms(5000), &leases), None);
    assert_eq!(expiries.poll(ms(5999), &leases), None);
    let overtaken = expiries.poll(ms(6000), &leases).unwrap();
    assert_eq!(
        leases.apply(Command::RenewAll(vec![("job".into(), 1), ("job".into(), 2)])),
        Answer::Missing(vec![2])
    );
    leases.apply(overtaken);
    assert_eq!(holder(&leases), Some((1, 1)));
    assert_eq!(expiries.poll(ms(6100), &leases), None);
    leases.apply(expiries.poll(ms(7100), &leases).unwrap());
    assert_eq!(holder(&leases), None);
}

#[test]
fn a_tenure_ends_a_margin_early_and_is_not_revived() {
    let ms = Nanos::from_millis;
    let mut tenure = Tenure::new(ms(100), ms(3000));
    assert_eq!((tenure.renew_at(), tenure.ends_at()), (ms(1100), ms(2800)));
    tenure.renewed(ms(2000), ms(1100));
    tenure.renewed(ms(3800), ms(3700));
    assert_eq!(tenure.ends_at(), ms(3800));
}

#[test]
fn invalid_requests_get_typed_refusals() {
    let mut leases = Leases::default();
    for ttl_ms in [0, 99, 86_400_001, u64::MAX] {
        assert_eq!(
            leases.apply(acquire(1, ttl_ms, false)),
            Answer::Refused(LeaseRefusal::InvalidTtl)
        );
    }
    for name in [String::new(), "a\nb".into(), "x".repeat(256)] {
        let command =
            Command::Acquire { name, claim: 1, holder: "h".into(), ttl_ms: 1000, queue: false };
        assert_eq!(leases.apply(command), Answer::Refused(LeaseRefusal::InvalidName));
    }
    assert_eq!(leases.list(), []);
}
