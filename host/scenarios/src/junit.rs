//! JUnit XML, with one test case per scenario file.

use crate::Report;

pub fn render(reports: &[Report]) -> String {
    let problems = || reports.iter().filter_map(|report| report.result.as_ref().err());
    let failures = problems().filter(|problem| problem.is_failure).count();
    let (tests, errors) = (reports.len(), problems().count() - failures);
    let time: f64 = reports.iter().map(|report| report.took.as_secs_f64()).sum();
    let totals = format!(r#"name="sprag" tests="{tests}" failures="{failures}" errors="{errors}" time="{time:.3}""#);
    let cases: String = reports.iter().map(test_case).collect();
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites {totals}>\n  <testsuite {totals} skipped=\"0\">\n\
         {cases}  </testsuite>\n</testsuites>\n"
    )
}

fn test_case(Report { file, took, result, .. }: &Report) -> String {
    let name = escape(&file.file_stem().unwrap_or_default().to_string_lossy());
    let class = escape(&file.parent().unwrap_or(file).to_string_lossy());
    let details = result.as_ref().err().map(|problem| {
        let tag = if problem.is_failure { "failure" } else { "error" };
        let (text, trace) = (escape(&problem.describe(file)), escape(&problem.trace.join("\n")));
        let message = text.lines().next().unwrap_or_default();
        format!(r#"<{tag} message="{message}">{text}</{tag}><system-out>{trace}</system-out>"#)
    });
    let (time, details) = (took.as_secs_f64(), details.unwrap_or_default());
    format!("    <testcase name=\"{name}\" classname=\"{class}\" time=\"{time:.3}\">{details}</testcase>\n")
}

/// XML 1.0 cannot represent most control characters, even as references.
fn escape(text: &str) -> String {
    let is_illegal = |c: char| c.is_control() && !matches!(c, '\n' | '\t') || matches!(c, '\u{fffe}' | '\u{ffff}');
    quick_xml::escape::escape(text.replace(is_illegal, "\u{fffd}")).into_owned()
}
