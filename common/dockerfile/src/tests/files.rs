use crate::{Chmod, GitUrl, Patterns, has_wildcards, matches_name};

fn patterns(lines: &str) -> Patterns {
    Patterns::new(&Patterns::lines(&lines.replace(' ', "\n"))).unwrap()
}

#[test]
fn ignore_files_are_cleaned() {
    let text = "# comment\r\n/a/\r\n\r\n  ! /b/../c \r\n./d//e\n #f\n/";
    assert_eq!(Patterns::lines(text), ["a", "!c", "d/e", "#f", "/"]);
    assert_eq!(Patterns::lines("# comment\r.env\r*.key\rIcon[\r]\nlog\r"), [".env", "*.key", "Icon[\r]", "log"]);
    for invalid in ["!", "[", "[]a]", "a\\"] {
        assert!(Patterns::new(&[invalid.to_owned()]).is_err(), "{invalid}");
    }
}

#[test]
fn the_last_pattern_that_matches_a_path_or_its_folder_wins() {
    for (lines, excluded, included) in [
        ("*.log", "a.log a.log/b .log", "d/a.log a.logs"),
        ("**/*.log", "a.log d/e/a.log", "alog"),
        ("**.log", "a.log d/a.log", "a.logs"),
        ("**/b", "b a/b a/b/c", "ab a/ab"),
        ("a/**", "a/b a/b/c", "a ab"),
        ("a/**/b", "a/b a/x/y/b", "a/xb"),
        ("?[a-c][^x] \\*", "1by *", "1bx 1dy a"),
        ("d !d/keep", "d d/other", "d/keep d/keep/x"),
        ("!a *", "a b", ""),
        ("* !src src/tmp", "a src/tmp/x", "src src/x"),
        (". a+(b)", "a+(b)", "a aab"),
    ] {
        let patterns = patterns(lines);
        excluded.split_whitespace().for_each(|path| assert!(patterns.excludes(path), "{lines}: {path}"));
        included.split_whitespace().for_each(|path| assert!(!patterns.excludes(path), "{lines}: {path}"));
    }
}

#[test]
fn an_excluded_folder_is_entered_only_for_an_exception() {
    for (lines, expected) in [
        ("d", false),
        ("d !e/f", false),
        ("!d/f d", false),
        ("d !d/f", true),
        ("d !*/f", true),
        ("d !**/f", true),
        ("d !*.c", false),
    ] {
        assert_eq!(patterns(lines).may_include_below("d"), expected, "{lines}");
    }
}

#[test]
fn names_match_as_in_go() {
    for (pattern, name, expected) in [
        ("*", ".a", true),
        ("a*b?", "aXXbé", true),
        ("[^a-c]", "b", false),
        ("[!a]", "!", true),
        ("\\[a]", "[a]", true),
        ("[a", "[a", false),
        (&format!("{}b", "*a".repeat(60)), &"a".repeat(200), false),
    ] {
        assert_eq!(matches_name(pattern, name), expected, "{pattern}");
    }
    assert!(has_wildcards("a/[b]") && !has_wildcards("a\\*"));
}

#[test]
fn modes_change_as_with_chmod() {
    for (text, mode, is_folder, expected) in [
        ("0750", 0o104_644, false, 0o100_750),
        ("+x", 0o644, false, 0o755),
        ("u=rwX,go=rX", 0o600, false, 0o644),
        ("u=rwX,go=rX", 0o600, true, 0o755),
        ("a+X", 0o744, false, 0o755),
        ("g=u,o-r+t", 0o604, false, 0o1660),
        ("u+s,go=", 0o755, false, 0o4700),
    ] {
        let chmod: Chmod = text.parse().unwrap();
        assert_eq!((chmod.apply(mode, is_folder), chmod.to_string().as_str()), (expected, text));
    }
    ["", "8", "17777", "u", "z+x", "u+z", "u+x,"]
        .iter()
        .for_each(|text| assert!(text.parse::<Chmod>().is_err(), "{text}"));
}

#[test]
fn git_urls_are_distinguished_from_other_sources() {
    for (text, expected) in [
        ("https://h/r.git", Some("https://h/r.git||")),
        ("http://h/r.git#v1:../a/b/", Some("http://h/r.git|v1|a/b")),
        ("https://h/r.git?tag=v1&subdir=a", Some("https://h/r.git|refs/tags/v1|a")),
        ("git@h:o/r#:a", Some("git@h:o/r||a")),
        ("ssh://git@h/r", Some("ssh://git@h/r||")),
        ("github.com/o/r", Some("https://github.com/o/r||")),
        ("https://h/r.tar", None),
        ("./r.git", None),
        ("-o@h:r", None),
    ] {
        let found = GitUrl::parse(text).map(|url| format!("{}|{}|{}", url.remote, url.reference, url.subfolder));
        assert_eq!(found.as_deref(), expected);
    }
}
