//! The notes of a release, from the changelog.

use crate::Result;

/// Returns the first section of the changelog, which must be that of `version`.
pub fn of_version(changelog: &str, version: &str) -> Result<String> {
    let section = changelog.split("\n## ").nth(1).unwrap_or_default();
    let (heading, text) = section.split_once('\n').unwrap_or((section, ""));
    if heading != version {
        return Err(format!("the first section of CHANGELOG.md is {heading:?}, but must be {version:?}").into());
    }
    if text.trim().is_empty() {
        return Err(format!("the section {version} of CHANGELOG.md is empty: describe the changes").into());
    }
    Ok(format!("{}\n", text.trim()))
}

/// Adapts notes to the page of a release, which shows every line break and has no files beside it. `source` is the address
/// of the release's source files.
pub fn for_page(notes: &str, source: &str) -> String {
    let mut page = String::new();
    let (mut is_code, mut is_in_paragraph) = (false, false);
    for line in notes.lines() {
        let text = line.trim_start();
        let is_fence = text.starts_with("```");
        is_code ^= is_fence;
        let is_prose = !(is_code || is_fence || text.is_empty() || text.starts_with(['#', '|', '>']));
        let (separator, line) = if is_in_paragraph && is_prose && !is_item(text) { (' ', text) } else { ('\n', line) };
        page.push(separator);
        page.push_str(&if is_code { line.to_owned() } else { with_full_links(line, source) });
        is_in_paragraph = is_prose;
    }
    page.trim_start().to_owned()
}

fn is_item(line: &str) -> bool {
    let word = line.split(' ').next().unwrap_or_default();
    ["-", "*"].contains(&word) || word.strip_suffix('.').is_some_and(|number| number.parse::<u8>().is_ok())
}

fn with_full_links(line: &str, source: &str) -> String {
    let mut parts = line.split("](");
    let start = parts.next().unwrap_or_default().to_owned();
    parts.fold(start, |before, rest| match rest.split(')').next().unwrap_or_default() {
        target if target.contains(':') => format!("{before}]({rest}"),
        target if target.starts_with('#') => format!("{before}]({source}/CHANGELOG.md{rest}"),
        _ => format!("{before}]({source}/{rest}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_finished_first_section_gives_notes() {
        let of = |sections: &str| of_version(&format!("# Changelog\n\n{sections}"), "1.2.0").ok();
        assert_eq!(of("## 1.2.0\n\n### New\n\n- a\n\n## 1.1.0\n\n- b\n").unwrap(), "### New\n\n- a\n");
        for other in ["## 1.2.0 (unreleased)\na", "## 1.3.0\na\n## 1.2.0\nb", "## 1.2.0\n\n## 1.1.0\nb", ""] {
            assert_eq!(of(other), None, "{other}");
        }
    }

    #[test]
    fn a_page_has_full_links_and_no_breaks_in_paragraphs() {
        assert_eq!(for_page("### A\nb\nc\n\n- d\n  e\n- f\n1. g\n", "S"), "### A\nb c\n\n- d e\n- f\n1. g");
        assert_eq!(
            for_page("[a](x.md#y): [b](#z) [c](http://h)", "S"),
            "[a](S/x.md#y): [b](S/CHANGELOG.md#z) [c](http://h)"
        );
        let code = "a\n```\nb[0](c)\nd\n```\ne";
        assert_eq!(for_page(code, "S"), code);
    }
}
