//! Coverage marks, which show that the searches reach the interesting cases.

/// An event in one node's step that some search must reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mark {
    Elected,
    Committed,
    Truncated,
    Refused,
    Reminded,
    SteppedDown,
    PreVoteRefused,
    VoteRefused,
    Handed,
    TransferGivenUp,
    RunLost,
    CommittedBeforeOwnDisk,
    ReadServed,
    ReadFailed,
    CutShort,
    LeftJoint,
    LearnerElected,
    LogSettled,
    VoteSettled,
}

pub(crate) const MARK_COUNT: usize = Mark::VoteSettled as usize + 1;

/// The marks that the searches in `cases` must reach. Those in `changes` name their own.
pub(crate) const MARKS: [Mark; 17] = [
    Mark::Elected,
    Mark::Committed,
    Mark::Truncated,
    Mark::Refused,
    Mark::Reminded,
    Mark::SteppedDown,
    Mark::PreVoteRefused,
    Mark::VoteRefused,
    Mark::Handed,
    Mark::TransferGivenUp,
    Mark::RunLost,
    Mark::CommittedBeforeOwnDisk,
    Mark::ReadServed,
    Mark::ReadFailed,
    Mark::CutShort,
    Mark::LogSettled,
    Mark::VoteSettled,
];
