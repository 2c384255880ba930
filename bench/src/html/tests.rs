//! Tests of the page's structure, using a minimal HTML parser.

use serde_json::Value;

use super::*;
use crate::findings::tests::sample;

/// An element of a page.
#[derive(Debug, PartialEq)]
struct Element<'a> {
    name: &'a str,
    attributes: &'a str,
    /// The content of a script or style element.
    text: &'a str,
}

/// Parses all elements, and asserts that they are properly nested.
fn elements(page: &str) -> Vec<Element<'_>> {
    let (mut elements, mut open) = (Vec::new(), Vec::new());
    let mut rest = page.strip_prefix("<!doctype html>").unwrap();
    while let Some((_, tag)) = rest.split_once('<') {
        let (tag, after) = tag.split_once('>').unwrap();
        rest = after;
        if let Some(name) = tag.strip_prefix('/') {
            assert_eq!(open.pop(), Some(name), "before {rest:.80}");
            continue;
        }
        let (name, attributes) = tag.split_once(' ').unwrap_or((tag, ""));
        let mut text = "";
        if ["script", "style"].contains(&name) {
            // As in a browser, the first end tag closes the element, even within a string.
            let end = rest.find(&format!("</{name}")).unwrap();
            (text, rest) = rest.split_at(end);
        }
        if !["meta", "br"].contains(&name) {
            open.push(name);
        }
        elements.push(Element { name, attributes, text });
    }
    assert_eq!(open, [""; 0]);
    elements
}

/// The JSON data of each plot.
fn plots(elements: &[Element<'_>]) -> Vec<Value> {
    let data = elements.iter().filter(|element| {
        (element.name, element.attributes) == ("script", "type=\"application/json\"")
    });
    data.map(|data| serde_json::from_str(data.text).unwrap()).collect()
}

#[test]
fn the_page_has_every_section_and_no_external_resources() {
    let page = Html(&sample("log-0")).to_string();
    let elements = elements(&page);
    let count = |name| elements.iter().filter(|one| one.name == name).count();
    let headings: Vec<_> =
        page.split("<h2>").skip(1).map(|part| part.split("</h2>").next().unwrap()).collect();
    assert_eq!(
        headings,
        [
            "Single-append latency against the floor",
            "Latency by load",
            "Knee: at least 20000/s, the highest rate tried: rate / p99 was still growing",
            "Latency over time",
            "Latency breakdown",
            "Comparison with other systems",
            "Environment and commands",
        ]
    );
    assert!(page.contains("slowest 1 %") && page.contains("<title>peer_and_wire (3) 19800.0 us"));
    let plots = plots(&elements);
    let over: Vec<_> = plots.iter().map(|plot| &plot["x_axis"]).collect();
    assert_eq!(over, ["percent", "rate", "seconds", "seconds"]);
    assert_eq!(plots[1]["mark"][0], 20_000.0);
    let hiccups = &plots[0]["curves"][1];
    assert_eq!(hiccups["name"], "hiccups during closed loop, 1 in flight");
    assert!(hiccups["us"][10].as_f64() > Some(10_000.0), "{hiccups}");
    for plot in &plots {
        let points = plot["points"].as_array().unwrap().len();
        let curves = plot["curves"].as_array().unwrap();
        let is_whole = |curve: &Value| curve["us"].as_array().map(Vec::len) == Some(points);
        assert!(points > 1 && curves.iter().all(is_whole), "{plot:#}");
    }
    // One script per plot, plus uPlot and `plots.js`.
    assert_eq!(count("script"), plots.len() + 2);
    assert_eq!(count("link") + count("img") + count("iframe"), 0);
    for Element { attributes, text, .. } in &elements {
        for fetches in ["src=", "href=", "url(", "@import", "import("] {
            assert!(!attributes.contains(fetches), "{attributes}");
            assert!(!text.contains(fetches), "{fetches} in a script or style");
        }
    }
}

#[test]
fn markup_in_names_is_escaped() {
    let shape = |text: &str| {
        let page = Html(&sample(text)).to_string();
        let elements = elements(&page);
        let names = elements.iter().map(|one| (one.name, one.attributes));
        let names = names.map(|(name, attributes)| format!("{name} {attributes}"));
        (names.collect::<Vec<_>>(), plots(&elements))
    };
    let hostile = r#"</script><script>alert("&amp;")</script><!--<script>'\u003c"#;
    let (plain, hostile_shape) = (shape("log-0"), shape(hostile));
    assert_eq!(hostile_shape.0, plain.0);
    let curve = &hostile_shape.1[0]["curves"][2]["name"];
    assert_eq!(curve, &format!("open loop at 10000/s ({hostile}), INVALID"));
}

#[test]
fn a_saved_run_with_subscribers_is_a_load_of_its_own_and_shows_delivery() {
    let (run, mut findings) = (crate::delivery::tests::subscribed(7, 0), Findings::default());
    findings.add(Document::Run(run.document.clone().into()));
    let sweep = run.clone().map(|it| Sweep::new(vec![it]));
    for saved in [serde_json::to_string(&run), serde_json::to_string(&sweep)] {
        findings.add(Document::read(&saved.unwrap()).unwrap().remove(0));
    }
    let page = Html(&findings).to_string();
    assert!(page.contains("2 subscribers, delivery</dt><dd><b>p99 7"));
    assert!(page.contains("\u{2003}delivery</th>"));
    for (plot, curve) in plots(&elements(&page)).iter().zip([2, 5]) {
        assert_eq!(plot["curves"][curve]["us"][0], 7_000.063, "{plot}");
    }
}

#[test]
fn empty_findings_give_a_valid_page() {
    let page = Html(&Findings::default()).to_string();
    assert_eq!(plots(&elements(&page)), [Value::Null; 0]);
}
