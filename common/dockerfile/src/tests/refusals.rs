use super::*;
use crate::limits;

fn refusal(text: &str) -> Error {
    rounds(text, &options()).map(|_| ()).expect_err(text)
}

#[test]
fn invalid_files_name_the_problem_and_its_line() {
    for (text, line, words) in [
        ("# only a comment", 0, "cannot be empty"),
        ("FROM a\r\rRUNN x\r", 3, "unknown instruction"),
        ("ARG A", 0, "no FROM"),
        ("RUN x", 1, "start with FROM"),
        ("# syntax=example/frontend:1\nFROM a", 1, "\"example/frontend:1\" is not supported"),
        ("# escape=x\nFROM a", 1, "invalid escape token"),
        ("# escape=`\n# escape=`\nFROM a", 2, "only one escape"),
        ("# check=fail\nFROM a", 1, "invalid check option \"fail\""),
        ("# check=error=true\nFROM a as b", 2, "FromAsCasing"),
        ("FROM a AS 1b", 1, "invalid name for build stage"),
        ("FROM $U", 1, "should not be blank"),
        ("FROM --platform=a/b/c/d a", 1, "invalid platform"),
        ("FROM a AS x\nCOPY --from=y / /\nFROM x AS y", 2, "circular dependency"),
    ] {
        let error = refusal(text);
        assert!(error.message.contains(words) && error.lines.first == line, "{text}: {error:?}");
    }
    let target = Options { target: "biuld".into(), ..options() };
    let message = rounds("FROM a AS build", &target).unwrap_err().message;
    assert_eq!(message, "target stage \"biuld\" could not be found (did you mean build?)");
}

#[test]
fn invalid_instructions_name_the_problem() {
    for (instruction, words) in [
        ("RUNN x", "unknown instruction: RUNN (did you mean RUN?)"),
        ("RUN []", "needs a command"),
        ("RUN cat << E\nx\nEND", "unterminated heredoc"),
        ("ENV A=1\rENV B=2", "contains a carriage return"),
        ("RUN [1]", "only contain strings"),
        ("RUN --net=host x", "--net is unknown"),
        ("RUN --device=gpu x", "--device is not supported"),
        ("RUN --network=bridge x", "--network cannot be \"bridge\""),
        ("RUN <<E\nx", "unterminated heredoc"),
        ("RUN --mount=type=volume,target=/a x", "unsupported mount type"),
        ("RUN --mount=target=/a,uid=1 x", "\"uid\" is not allowed for a mount of type bind"),
        ("RUN --mount=target=/a,colour=1 x", "no option \"colour\""),
        ("RUN --mount=target=/a/.. x", "invalid mount target"),
        ("RUN --mount=type=secret x", "needs an id"),
        ("RUN --mount=from=$A,target=/a x", "variable expansion"),
        ("COPY a", "a source and a destination"),
        ("COPY --from=$A a b", "variable expansion"),
        ("COPY --from=7 a b", "invalid stage index 7"),
        ("COPY --chown a b", "--chown needs a value"),
        ("COPY --link --link a b", "given twice"),
        ("COPY --chmod=99 a b", "invalid --chmod \"99\""),
        ("COPY --exclude=[ a b", "invalid exclude pattern"),
        ("COPY --checksum=1 a b", "--checksum is unknown"),
        ("COPY http://h/a b", "use ADD"),
        ("COPY <<../a /b\n../a", "not a file name"),
        ("ADD --from=a a b", "--from is unknown"),
        ("ADD --checksum=md5:1 http://h/a b", "sha256:"),
        ("ADD http://h/a.git?mtime=commit b", "\"mtime=commit\" in a git URL"),
        ("SHELL bash", "JSON list"),
        ("STOPSIGNAL SIGNOPE", "SIGNOPE"),
        ("USER ${U:?give a user}", "U: give a user"),
        ("USER ${U", "brace is not closed"),
        ("USER ${U^^}", "unsupported modifier"),
    ] {
        let error = refusal(&format!("FROM base\n{instruction}"));
        assert!(error.message.contains(words) && error.lines.first == 2, "{instruction}: {error:?}");
    }
}

#[test]
fn files_beyond_a_limit_are_refused() {
    let doubled = |times| format!("ENV A=aaaaaaaa\n{}", "ENV A=$A$A\n".repeat(times));
    let chain = (1..limits::STAGES).map(|at| format!("FROM s{} AS s{at}\n", at - 1)).collect::<String>();
    assert_eq!(planned(&format!("FROM a AS s0\n{chain}")).stages.len(), limits::STAGES);
    for (instructions, words) in [
        ("#".repeat(limits::FILE_BYTES), "the Dockerfile is too large"),
        ("USER a\n".repeat(limits::INSTRUCTIONS), "too many instructions"),
        ("FROM a\n".repeat(limits::STAGES), "too many stages"),
        ("RUN a\n".repeat(limits::STEPS + 1), "too many steps"),
        (doubled(64), "a value is too long"),
        (doubled(16) + &"RUN a\n".repeat(100), "the instructions are too large"),
        (format!("USER {}", "${A:-".repeat(10_000)), "nested too deeply"),
    ] {
        let message = rounds(&format!("FROM base\n{instructions}"), &options()).map(|_| ()).expect_err(words).message;
        assert!(message.contains(words), "{message}");
    }
}
