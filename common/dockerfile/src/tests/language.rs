use serde_json::json;

use super::*;
use crate::{Access, CopySource, GitUrl, ImageName, Mount, Sharing, Source};

fn titles(plan: &Plan) -> Vec<&str> {
    let of_stages =
        plan.stages.iter().map(|stage| [&stage.title].into_iter().chain(stage.steps.iter().map(|step| &step.title)));
    of_stages.flatten().map(String::as_str).collect()
}

#[test]
fn variables_expand_in_every_form() {
    for (word, expected) in [
        ("$A-${A}", "a.b.c-a.b.c"),
        ("$U|${U}|$|$1x", "||$|x"),
        ("${U:-d}${E:-d}${U-d}${E-d}${A:-d}", "ddda.b.c"),
        ("${U:+1}${E:+2}${U+3}${E+4}${A:+5}", "45"),
        ("${A:?e}${E?e}", "a.b.c"),
        ("${A#*.}|${A##*.}|${A%.*}|${A%%.*}|${A#x}|${A%?}", "b.c|c|a.b|a|a.b.c|a.b."),
        ("${A/./-}|${A//./-}|${A/b*/}|${A//\\*/x}", "a-b.c|a-b-c|a.|a.b.c"),
        ("${U:-${E:-\"x y\"}}", "x y"),
        ("'$A'\\$A\"\\$A\"", "$A$A$A"),
        ("\"a\\nb\"a\\nb", "a\\nbanb"),
        ("\"it's $A\"", "it's a.b.c"),
    ] {
        assert_eq!(config(&format!("ENV A=a.b.c E=\nLABEL x {word}"))["Labels"]["x"], expected, "{word}");
    }
}

#[test]
fn instructions_set_the_config() {
    for (instructions, key, expected) in [
        ("ENV BASE=2 B=$BASE", "Env", json!(["PATH=/bin", "BASE=2", "B=1"])),
        ("ARG A=1\nENV B=$A", "Env", json!(["PATH=/bin", "BASE=1", "B=1"])),
        ("ENV A=1 \\\n# comment\n\n  B=2 \\  \r\n C=3\r\n", "Env", json!(["PATH=/bin", "BASE=1", "A=1", "B=2", "C=3"])),
        ("ENTRYPOINT [\"e\"]", "Cmd", json!(null)),
        ("CMD [\"c\"]\nENTRYPOINT [\"e\"]", "Cmd", json!(["c"])),
        ("CMD [\"c\"]\nFROM 0x AS a\nCMD [\"c\"]\nFROM a\nENTRYPOINT [\"e\"]", "Cmd", json!(null)),
        ("CMD []", "Cmd", json!(null)),
        ("CMD ['a']", "Cmd", json!(["/bin/sh", "-c", "['a']"])),
        ("SHELL [\"bash\", \"-ec\"]\nCMD echo $BASE", "Cmd", json!(["bash", "-ec", "echo $BASE"])),
        ("ARG P=\"80 53/udp\"\nEXPOSE $P 8080:81", "ExposedPorts", json!({"80/tcp": {}, "53/udp": {}, "81/tcp": {}})),
        ("WORKDIR /a\nWORKDIR b/../c d/", "WorkingDir", json!("/a/c d")),
        ("VOLUME [\"/v$BASE\"]", "Volumes", json!({"/v1": {}})),
        ("STOPSIGNAL SIGRTMIN+3", "StopSignal", json!("SIGRTMIN+3")),
        ("HEALTHCHECK NONE", "Healthcheck", json!({"Test": ["NONE"]})),
        ("ONBUILD RUN <<E\nx\nE", "OnBuild", json!(["RUN <<E\nx\nE"])),
        ("", "Hostname", json!(null)),
    ] {
        assert_eq!(config(instructions)[key], expected, "{instructions}");
    }
    let path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    let labels = Options { labels: [("a".into(), "given".into())].into(), ..options() };
    assert_eq!(
        Value::from(rounds("# escape=`\nFROM scratch\nMAINTAINER me\nLABEL a=b `\n c=\\d", &labels).unwrap().0.config),
        json!({"architecture": "amd64", "os": "linux", "author": "me",
            "config": {"Env": [path], "WorkingDir": "/", "Labels": {"a": "given", "c": "\\d"}}})
    );
}

#[test]
fn history_is_written_as_by_buildkit() {
    let rows = [
        ("ARG V=1 W", "ARG V=1 W", None),
        ("env a=\"b c\"", "ENV a=b c", None),
        ("WORKDIR /", "WORKDIR /", None),
        ("WORKDIR app", "WORKDIR /app", Some(0)),
        ("RUN make $V", "RUN |2 V=1 W= /bin/sh -c make $V # buildkit", Some(1)),
        ("COPY --link --chown=1 a$V b ./", "COPY --chown=1 a1 b ./ # buildkit", Some(2)),
        ("ADD <<F /f\nF", "ADD <<F /f # buildkit", Some(3)),
        ("EXPOSE 90 80/udp", "EXPOSE [80/udp 90/tcp]", None),
        ("VOLUME /a /b", "VOLUME [/a /b]", None),
        ("CMD echo \"a\"", r#"CMD ["/bin/sh" "-c" "echo \"a\""]"#, None),
        (
            "HEALTHCHECK --interval=90s --timeout=1500us CMD true",
            "HEALTHCHECK {Test:[CMD-SHELL true] Interval:1m30s Timeout:1.5ms StartPeriod:0s StartInterval:0s Retries:0}",
            None,
        ),
    ];
    let plan = planned(&format!("FROM base\n{}", rows.map(|(line, ..)| line).join("\n")));
    let found: Vec<_> =
        plan.history.iter().map(|entry| (entry.created_by.as_str(), entry.step.map(|at| at.1))).collect();
    assert_eq!(found, rows.map(|(_, history, step)| (history, step)));
    assert_eq!(plan.base_image.unwrap().reference, "base");
}

#[test]
fn arguments_reach_only_the_stages_that_declare_them() {
    let args = with_args(&[("GIVEN", "g"), ("OTHER", "o"), ("http_proxy", "p")]);
    for (text, expected) in [
        ("ARG G=1\nFROM base\nRUN x", "BASE=1"),
        ("ARG G=1\nARG H=$G$TARGETARCH\nFROM base\nARG H\nRUN x", "BASE=1 H=1amd64"),
        ("FROM base\nARG GIVEN=d UNSET\nRUN x", "BASE=1 GIVEN=g"),
        ("FROM base\nARG BASE=2\nRUN x", "BASE=2"),
        ("FROM base\nARG GIVEN\nENV GIVEN=e\nRUN x", "BASE=1 GIVEN=e"),
        ("FROM base AS a\nARG A=1\nFROM a AS B\nARG TARGETSTAGE\nRUN x", "A=1 BASE=1 TARGETSTAGE=b"),
    ] {
        let run = last_run(&rounds(text, &args).unwrap().0);
        assert_eq!(run.env.join(" ").replace(" PATH=/bin", ""), expected, "{text}");
        assert_eq!(run.proxy_env, ["HTTP_PROXY=p", "http_proxy=p"]);
    }
}

#[test]
fn heredocs_reach_the_shell_or_become_files() {
    for (instruction, expected) in [
        ("RUN <<E\n# a\n\necho $BASE \\\nE", "# a\n\necho $BASE \\\n"),
        ("RUN <<-E\n\ta\n\tE", "a\n"),
        ("RUN cat <<A >f && cat << 'B'\n1\nA\n2\nB", "cat <<A >f && cat << 'B'\n1\nA\n2\nB"),
        ("RUN echo \"<<E\" $((1 << 2)) <<<x", "echo \"<<E\" $((1 << 2)) <<<x"),
        ("RUN <<E\n#!/bin/awk\nE", "/dev/pipes/E"),
        ("RUN echo $(( 1 << n + 1 ))\n\n# comment\nenv A=1", "echo $(( 1 << n + 1 ))"),
        ("RUN echo $(( 1 << n )) && cat <<E\nx\nE", "echo $(( 1 << n )) && cat <<E\nx\nE"),
        ("RUN cat << E\nRUN x\nE", "cat << E\nRUN x\nE"),
        ("RUN <<E\r\na\r\nb\r\nE\r\n", "a\nb\n"),
        ("RUN <<E\na\r\nE\n", "a\r\n"),
        ("RUN", ""),
    ] {
        assert_eq!(run(instruction).argv, ["/bin/sh", "-c", expected]);
    }
    assert_eq!(run("RUN <<E\n#!/bin/awk\nE").script, Some(("/dev/pipes/E".into(), "#!/bin/awk\n".into())));
    assert_eq!(run("RUN [\"a\", \"<<E\"]").argv, ["a", "<<E"]);
    let text = |name: &str, content: &str| CopySource::Text { name: name.into(), content: content.into() };
    assert_eq!(
        copy("COPY <<a <<\"b\" /d/\n'$BASE' \\$BASE\na\n$BASE\nb").sources,
        [text("a", "'1' $BASE\n"), text("b", "$BASE\n")]
    );
}

#[test]
fn every_kind_of_line_end_gives_the_same_plan() {
    let text = "# comment\nFROM base\n\nENV A=1 \\\n B=2\nRUN <<E\n#!/bin/sh\nx\nE\n";
    for end in ["\r\n", "\r"] {
        assert_eq!(last_run(&planned(&text.replace('\n', end))), last_run(&planned(text)), "{end:?}");
    }
    assert_eq!(run("RUN tr -d '\r'").argv[2], "tr -d '\r'");
}

#[test]
fn thousands_of_variables_are_within_the_limits() {
    let lines: String = (0..9_000).map(|number| format!("ENV V{}={number}\n", number % 8_000)).collect();
    let env = config(&lines)["Env"].clone();
    assert_eq!((env.as_array().unwrap().len(), &env[2]), (8_002, &json!("V0=8000")));
}

#[test]
fn mounts_get_their_defaults() {
    let access = |uid, mode| Access { uid, gid: 0, mode };
    let secret = |target: Option<&str>, env: Option<&str>| Mount::Secret {
        id: "s".into(),
        target: target.map(Into::into),
        env: env.map(Into::into),
        is_required: false,
        access: access(0, 0o400),
    };
    let context = Source::Context(String::new());
    for (fields, expected) in [
        ("target=.", Mount::Bind { target: "/w".into(), from: context.clone(), path: "/".into(), is_writable: false }),
        (
            "src=../a,dst=b,rw",
            Mount::Bind { target: "/w/b".into(), from: context, path: "/a".into(), is_writable: true },
        ),
        (
            "type=cache,target=/c$BASE/,uid=7,sharing=locked",
            Mount::Cache {
                target: "/c1".into(),
                id: "/c1".into(),
                sharing: Sharing::Locked,
                is_read_only: false,
                from: Source::Scratch,
                path: "/".into(),
                access: access(7, 0o755),
            },
        ),
        ("type=tmpfs,target=/t,size=1k", Mount::Tmpfs { target: "/t".into(), size_bytes: Some(1024) }),
        ("type=tmpfs,source=tmpfs,target=/t", Mount::Tmpfs { target: "/t".into(), size_bytes: None }),
        ("type=secret,id=s", secret(Some("/run/secrets/s"), None)),
        ("type=secret,target=/x/s", secret(Some("/x/s"), None)),
        ("type=secret,id=s,env=S", secret(None, Some("S"))),
        (
            "type=ssh,required",
            Mount::Ssh {
                id: "default".into(),
                target: "/run/buildkit/ssh_agent.0".into(),
                is_required: true,
                access: access(0, 0o600),
            },
        ),
    ] {
        assert_eq!(run(&format!("WORKDIR /w\nRUN --mount={fields} x")).mounts, [expected]);
    }
}

#[test]
fn copy_resolves_its_paths() {
    for (instruction, pattern, destination) in [
        ("COPY . .", "/", "/w/"),
        ("COPY ../a/ b", "/a", "/w/b"),
        ("COPY [\"a b\", \"/c d/\"]", "/a b", "/c d/"),
        ("COPY *.$BASE /", "/*.1", "/"),
        ("COPY --parents ./x/./y/*.c /p/.", "/x/./y/*.c", "/p/"),
        ("ADD github.com/a/b ..", "/github.com/a/b", "/"),
    ] {
        let copy = copy(&format!("WORKDIR /w\n{instruction}"));
        let unpacks = instruction.starts_with("ADD");
        assert_eq!(
            copy.sources,
            [CopySource::Files { from: Source::Context(String::new()), pattern: pattern.into(), unpacks }]
        );
        assert_eq!(copy.destination, destination);
    }
    let url = CopySource::Url { url: "http://h/a.tar".into(), checksum: None, unpacks: false };
    assert_eq!(copy("ADD http://h/a.tar /").sources, [url]);
    let repository = GitUrl::parse("http://h/r.git#v1").unwrap();
    let git = CopySource::Git { repository, keeps_git_dir: true, checksum: Some("abc".into()) };
    assert_eq!(copy("ADD http://h/r.git?ref=v1&keep-git-dir=1&commit=abc /").sources, std::slice::from_ref(&git));
    assert_eq!(copy("ADD --keep-git-dir --checksum=abc http://h/r.git#v$BASE /").sources, [git]);
    let folder = planned("FROM base\nUSER app\nWORKDIR /w");
    assert_eq!(last_action(&folder), &Action::MakeFolder { path: "/w".into(), user: "app".into() });
}

#[test]
fn only_needed_stages_are_planned_and_in_dependency_order() {
    let text = "FROM unused\nFROM --platform=$BUILDPLATFORM a:1 AS First\nCOPY --from=LATER / /\n\
                FROM b AS later\nRUN --mount=from=c,target=/c x\nFROM first\ncopy --from=2 $BASE /";
    let (plan, asked) = rounds(text, &Options { target_platform: "linux/aarch64".into(), ..options() }).unwrap();
    assert_eq!(asked, [["a:1 linux/amd64", "b linux/arm64", "c linux/arm64"]]);
    let expected = [
        "[later 1/2] FROM docker.io/library/b:latest",
        "[later 2/2] RUN --mount=from=c,target=/c x",
        "[first 1/2] FROM docker.io/library/a:1",
        "[first 2/2] COPY --from=LATER / /",
        "[stage-3] FROM first",
        "[stage-3 1/1] COPY --from=2 1 /",
    ];
    assert_eq!(titles(&plan), expected);
    assert_eq!(plan.stages[2].base, Source::Stage(1));
    assert_eq!(plan.history.iter().map(|entry| entry.step).collect::<Vec<_>>(), [Some((1, 0)), Some((2, 0))]);
    assert_eq!(plan.config["architecture"], "arm64");

    let later = Options { target: "Later".into(), no_cache: Some(["later".into()].into()), ..options() };
    let stages = rounds(text, &later).unwrap().0.stages;
    assert!(stages.len() == 1 && stages[0].is_cache_ignored);
}

#[test]
fn triggers_run_once_and_may_need_more_stages_and_images() {
    let text = "FROM t AS tools\nFROM triggers AS a\nONBUILD RUN x$T\nFROM a AS b\nFROM b";
    let (plan, asked) = rounds(text, &options()).unwrap();
    assert_eq!(asked, [vec!["triggers linux/amd64"], vec!["other linux/amd64", "t linux/amd64"]]);
    let triggered: Vec<&str> = titles(&plan).into_iter().filter(|title| !title.contains("FROM")).collect();
    let expected = [
        "[a 2/3] ONBUILD COPY --from=tools /t /t",
        "[a 3/3] ONBUILD COPY --from=other /o /o",
        "[b 1/1] ONBUILD RUN x1",
    ];
    assert_eq!(triggered, expected);
    assert_eq!(plan.config["config"].get("OnBuild"), None);
}

#[test]
fn named_contexts_replace_stages_and_images() {
    let options = Options {
        file_contexts: ["files".into()].into(),
        image_contexts: [("alpine".into(), "mine:2".into())].into(),
        ..options()
    };
    let text = "FROM x AS files\nRUN never\nFROM docker.io/library/alpine:latest\nCOPY --from=files a /";
    let plan = rounds(text, &options).unwrap().0;
    let mine = ImageName { reference: "mine:2".into(), platform: "linux/amd64".into() };
    assert_eq!(plan.stages.iter().map(|stage| &stage.base).collect::<Vec<_>>(), [&Source::Image(mine)]);
    let Action::Copy(copy) = last_action(&plan) else { panic!() };
    assert_eq!(
        copy.sources,
        [CopySource::Files { from: Source::Context("files".into()), pattern: "/a".into(), unpacks: false }]
    );
}

#[test]
fn checks_name_their_rule_and_line() {
    for (text, expected) in [
        ("FROM a AS b\nARG PUBLIC_KEY KEYS U\nENV A=$U\nWORKDIR /a\nWORKDIR b\nCMD [\"c\"]", ""),
        ("FROM a\nARG API_TOKEN\nENV password=1", "SecretsUsedInArgOrEnv 2 SecretsUsedInArgOrEnv 3"),
        ("FROM a as B", "StageNameCasing 1 FromAsCasing 1"),
        ("from a\nrun x\nRun y", "ConsistentInstructionCasing 3"),
        ("FROM a AS b\nFROM a AS b\nFROM a AS context", "DuplicateStageName 2 ReservedStageName 3"),
        ("FROM a\nCMD x\nCMD [\"y\"]", "JSONArgsRecommended 2 MultipleInstructionsDisallowed 2"),
        ("FROM a\nMAINTAINER me\nLABEL a b", "MaintainerDeprecated 2 LegacyKeyValueFormat 3"),
        ("ARG D\nFROM a$D$U\nCOPY $BSAE /", "UndefinedArgInFrom 2 UndefinedVar 3"),
        ("FROM a\nWORKDIR b\nRUN x \\\n\n y", "WorkdirRelativePath 2 NoEmptyContinuation 3"),
        ("FROM a\nEXPOSE 1:2/TCP", "ExposeInvalidFormat 2 ExposeProtoCasing 2"),
        ("# syntax=docker/dockerfile:1\n# check=skip=FromAsCasing\nFROM a as B", "StageNameCasing 3"),
        ("# check=skip=all;error=true\nFROM a as B", ""),
        ("FROM a\n# check=skip=SecretsUsedInArgOrEnv\nARG KEY\nARG TOKEN", "SecretsUsedInArgOrEnv 4"),
    ] {
        let found: Vec<String> =
            planned(text).warnings.iter().map(|it| format!("{} {}", it.rule, it.lines.first)).collect();
        assert_eq!(found.join(" "), expected, "{text}");
    }
    assert!(planned("FROM a\nUSER $BASF").warnings[0].message.ends_with("'$BASF' (did you mean $BASE?)"));
}
