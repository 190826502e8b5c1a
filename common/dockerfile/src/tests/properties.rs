use proptest::prelude::*;

use super::*;
use crate::{Patterns, Source, matches_name};

/// Dockerfiles made of fragments that often form valid instructions.
fn dockerfiles() -> impl Strategy<Value = String> {
    let keywords = "FROM|FROM a AS|RUN|COPY|COPY --from=a|ADD|ARG|ENV|LABEL|WORKDIR|USER|CMD|ONBUILD RUN|VOLUME|#|E";
    let fragments = r#"a|a|b|a=b| | |\$a|\$\{a|:-|\}|#|/|\*|'|"|\\|<<E|\[|\]|é|--mount=target=/m |--link "#;
    let line = proptest::string::string_regex(&format!("({keywords}) ({fragments}){{1,4}}")).unwrap();
    prop::collection::vec(line, 0..5).prop_map(|lines| format!("FROM base AS a\n{}", lines.join("\n")))
}

/// Matches by trying each possibility in turn.
fn matches_slowly(pattern: &[u8], name: &[u8]) -> bool {
    match (pattern, name) {
        ([], _) => name.is_empty(),
        ([b'*', rest @ ..], _) => (0..=name.len()).any(|at| matches_slowly(rest, &name[at..])),
        ([wanted, rest @ ..], [letter, more @ ..]) => {
            (*wanted == b'?' || wanted == letter) && matches_slowly(rest, more)
        }
        _ => false,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_file_gives_a_consistent_plan_or_an_error_within_the_file(text in dockerfiles()) {
        match rounds(&text, &options()) {
            Err(error) => prop_assert!(error.lines.last as usize <= text.lines().count()),
            Ok((plan, _)) => {
                for (at, stage) in plan.stages.iter().enumerate() {
                    let has_later_base = matches!(stage.base, Source::Stage(base) if base >= at);
                    prop_assert!(!has_later_base);
                    prop_assert!(stage.instructions.iter().filter_map(|it| it.step).eq(0..stage.steps.len()));
                }
                for (stage, step) in plan.history.iter().filter_map(|entry| entry.step) {
                    prop_assert!(step < plan.stages[stage].steps.len());
                }
            }
        }
    }

    #[test]
    fn a_quoted_value_arrives_unchanged_wherever_its_line_is_continued(value in r#"[a "'$\\{}é=]{0,8}"#, at in 0..9_usize) {
        let escaped = value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
        let start = format!("{}\\\n\n# comment\n{}", &"LABEL x=\""[..at], &"LABEL x=\""[at..]);
        prop_assert_eq!(&config(&format!("{start}{escaped}\""))["Labels"]["x"], &value);
    }

    #[test]
    fn names_match_as_with_backtracking(pattern in "[ab*?]{0,6}", name in "[ab]{0,6}") {
        prop_assert_eq!(matches_name(&pattern, &name), matches_slowly(pattern.as_bytes(), name.as_bytes()));
    }

    #[test]
    fn skipping_a_folder_never_loses_a_file(
        lines in prop::collection::vec(r"!?(a|b|\*|\*\*)(/(a|b|\*|\*\*)){0,2}", 0..5),
        folder in "[ab](/[ab])?",
        below in "[ab](/[ab])?",
    ) {
        let patterns = Patterns::new(&lines).unwrap();
        if patterns.excludes(&folder) && !patterns.may_include_below(&folder) {
            let path = format!("{folder}/{below}");
            prop_assert!(patterns.excludes(&path));
        }
    }
}
