mod manual;

use super::*;
use crate::args::service::Service;
use crate::args::stack::Stack;

fn parse_line(line: &str) -> Result<Cli, clap::Error> {
    parse(line.split_whitespace().map(Into::into))
}

fn leaves<'a>(tree: &'a Tree, path: String, out: &mut Vec<(String, &'a Tree)>) {
    if !tree.has_subcommands() {
        out.push((path, tree));
        return;
    }
    for sub in tree.get_subcommands() {
        leaves(sub, format!("{path} {}", sub.get_name()), out);
    }
}

#[test]
fn the_command_tree_passes_claps_checks() {
    command().debug_assert();
}

#[test]
fn a_command_line_builds_only_a_small_part_of_all_flags() {
    fn flags(tree: &Tree) -> usize {
        tree.get_arguments().count() + tree.get_subcommands().map(flags).sum::<usize>()
    }
    let mut tree = lazy_command();
    tree.try_get_matches_from_mut(["rswarm", "service", "ps", "--no-trunc=false", "web"]).unwrap();
    let (built, all) = (flags(&tree), flags(&command()));
    assert!(5 * built < all, "{built} of {all}");
}

#[test]
fn the_help_of_every_command_has_an_example_of_that_command() {
    let tree = command();
    let mut all = Vec::new();
    leaves(&tree, "rswarm".into(), &mut all);
    assert!(all.len() > 40, "{}", all.len());
    for (path, leaf) in all {
        let help = leaf.clone().render_long_help().to_string();
        // Examples usually omit `swarm`, `container` and `system`.
        let shown = path.replace("rswarm swarm", "rswarm");
        let short = shown.replace("rswarm container", "rswarm").replace("rswarm system", "rswarm");
        let is_there = [&path, &shown, &short].iter().any(|line| help.contains(*line));
        assert!(help.contains("Example:") && is_there, "{path}:\n{help}");
    }
}

#[test]
fn every_shown_example_is_a_valid_command_line() {
    let tree = command();
    let mut all = Vec::new();
    leaves(&tree, "rswarm".into(), &mut all);
    for (path, leaf) in all {
        let help = leaf.get_after_help().map(ToString::to_string).unwrap_or_default();
        let line = help.lines().find(|l| l.contains("rswarm ")).unwrap_or_default();
        let line = line.split(" < ").next().unwrap_or_default();
        let words = rswarm_types::parse::split_words(line).unwrap();
        assert!(parse(words.into_iter().map(Into::into)).is_ok(), "{path}: {line}");
    }
}

#[test]
fn boolean_flags_accept_the_same_values_as_in_go() {
    for (line, detach) in
        [("rswarm stack rm s", true), ("rswarm stack rm -d s", true), ("rswarm stack rm --detach=false s", false)]
    {
        let Command::Stack(Lazy(stack::Stack::Rm(rm))) = parse_line(line).unwrap().command else { panic!("{line}") };
        assert_eq!(rm.detach, detach, "{line}");
    }
    let Command::Leave(leave) = parse_line("rswarm leave --force=false").unwrap().command else { panic!() };
    assert!(!leave.force);
    let Command::Leave(leave) = parse_line("rswarm leave -f").unwrap().command else { panic!() };
    assert!(leave.force);
}

#[test]
fn arguments_after_the_image_go_to_the_container() {
    let line = "rswarm service create -d --name web --host a:10.0.0.1 nginx --name x -d";
    let Command::Service(Lazy(service)) = parse_line(line).unwrap().command else { panic!() };
    let Service::Create(Lazy(create)) = *service else { panic!() };
    assert_eq!(create.name, "web");
    assert_eq!(create.image_and_args, ["nginx", "--name", "x", "-d"]);
    assert!(create.flags.wait.detach);
}

#[test]
fn a_word_with_a_leading_dash_is_a_flag_and_never_the_image() {
    for flag in ["--no-such-flag", "--rm", "--mac-address=x", "-z"] {
        let error = parse_line(&format!("rswarm service create {flag} nginx")).unwrap_err().to_string();
        let name = flag.split('=').next().unwrap_or(flag);
        assert!(error.contains(&format!("unexpected argument '{name}' found")), "{error}");
        assert!(!error.contains("as a value"), "{error}");
    }
    assert!(parse_line("rswarm service create nginx --privileged -z").is_ok(), "the container's own");
    let line = "rswarm service create --entrypoint -x --env -A=1 --tty --name --odd nginx --privileged";
    let Command::Service(Lazy(service)) = parse_line(line).unwrap().command else { panic!() };
    let Service::Create(Lazy(create)) = *service else { panic!() };
    assert_eq!(create.flags.entrypoint.as_deref(), Some("-x"), "a flag's value may begin with a dash");
    assert_eq!((create.name.as_str(), create.env.env.as_slice()), ("--odd", ["-A=1".to_owned()].as_slice()));
    assert_eq!(create.image_and_args, ["nginx", "--privileged"]);
    let error = parse_line("rswarm service create --replcas 2 nginx").unwrap_err().to_string();
    assert!(error.contains("--replicas"), "a near name is told: {error}");
}

#[test]
fn the_last_value_of_a_repeated_flag_wins_and_lists_add_up() {
    let line = "rswarm service create --replicas 1 --name a --replicas 2 --name b --env A=1 --env B=2 --read-only \
                --read-only=false --detach --detach=false --quiet -q --secret a --secret b nginx";
    let Command::Service(Lazy(service)) = parse_line(line).unwrap().command else { panic!() };
    let Service::Create(Lazy(create)) = *service else { panic!() };
    assert_eq!((create.name.as_str(), create.flags.replicas), ("b", Some(2)));
    assert_eq!(create.env.env, ["A=1", "B=2"]);
    assert_eq!((create.flags.read_only, create.flags.wait.detach, create.flags.wait.quiet), (Some(false), false, true));
    let Command::Ps(ps) = parse_line("rswarm ps --format a --format b -n 1 -n 2 -f a=1 -f b=2 -a -a").unwrap().command
    else {
        panic!()
    };
    assert_eq!((ps.list.format.as_deref(), ps.last, ps.filter.len(), ps.all), (Some("b"), 2, 2, true));
    assert!(parse_line("rswarm -H unix:///a -H unix:///b info --format a -f b").is_ok());
}

#[test]
fn every_flag_and_argument_has_a_help_text() {
    let tree = command();
    let mut all = Vec::new();
    leaves(&tree, "rswarm".into(), &mut all);
    for (path, leaf) in all {
        for arg in leaf.get_arguments().filter(|arg| arg.get_help_heading().is_none()) {
            assert!(arg.get_help().is_some(), "{path}: {}", arg.get_id());
        }
    }
}

#[test]
fn unsupported_flags_are_refused_by_name() {
    let line = "rswarm service create --credential-spec -1 nginx";
    let Command::Service(Lazy(service)) = parse_line(line).unwrap().command else { panic!() };
    let Service::Create(Lazy(create)) = *service else { panic!() };
    let error = create.later.refuse().unwrap_err();
    assert_eq!(error.code(), 2);
    assert!(error.to_string().contains("--credential-spec is not supported"), "{error}");
    let Command::Init(init) = parse_line("rswarm init --autolock --external-ca x").unwrap().command else { panic!() };
    assert_eq!(init.later.refuse().unwrap_err().to_string(), "--external-ca is not supported");
    let Command::Init(init) = parse_line("rswarm init").unwrap().command else { panic!() };
    assert!(init.later.refuse().is_ok());
}

#[test]
fn aliases_and_docker_swarm_commands_are_accepted() {
    for line in [
        "rswarm service list",
        "rswarm service remove web",
        "rswarm node list",
        "rswarm stack up -c a.yml s",
        "rswarm stack down s",
        "rswarm swarm init",
        "rswarm swarm join --token t 10.0.0.1:2377",
        "rswarm swarm join-token worker",
        "rswarm swarm leave",
        "rswarm swarm update --task-history-limit 3",
        "rswarm swarm update --autolock=false",
        "rswarm swarm unlock",
        "rswarm swarm ca --rotate --cert-expiry 48h -d",
        "rswarm swarm unlock-key --rotate -q",
        "rswarm -H unix:///a.sock info",
        "rswarm images -q",
        "rswarm rmi -f a",
        "rswarm pull a",
        "rswarm load -i a.tar",
        "rswarm container prune -f",
        "rswarm system prune -af --volumes",
        "rswarm system info -f json",
        "rswarm inspect --type task x y",
    ] {
        assert!(parse_line(line).is_ok(), "{line}");
    }
    let help = command().render_long_help().to_string();
    assert!(help.contains("Manage the cluster: update, init"), "{help}");
}

#[test]
fn an_unsupported_docker_command_is_refused_by_name() {
    for (line, text) in [
        ("rswarm plugin ls", "error: \"rswarm plugin\" is not supported\n"),
        ("rswarm context export", "error: \"rswarm context export\" is not supported\n"),
    ] {
        let error = parse_line(line).unwrap_err();
        assert_eq!((error.to_string().as_str(), error.exit_code()), (text, 2), "{line}");
    }
    let error = parse_line("rswarm servise ls").unwrap_err().to_string();
    assert!(error.contains("unrecognized") && error.contains("service"), "{error}");
}

#[test]
fn commands_listed_as_unsupported_do_not_exist() {
    let tree = command();
    for (group, names) in later::COMMANDS {
        let parent = if *group == "rswarm" { &tree } else { tree.find_subcommand(group).unwrap() };
        for name in *names {
            assert!(parent.find_subcommand(name).is_none(), "{group} {name}");
        }
    }
}

#[test]
fn an_empty_name_is_refused_and_does_not_mean_all() {
    for line in [
        "service ps",
        "stack ps",
        "node ps",
        "service rm",
        "node rm",
        "stack rm",
        "volume rm",
        "network rm",
        "rm",
        "kill",
        "inspect",
    ] {
        let words = ["rswarm"].into_iter().chain(line.split(' ')).chain([""]);
        let error = parse(words.map(Into::into)).unwrap_err();
        assert_eq!(error.exit_code(), 2, "{line}");
        assert!(error.to_string().contains("a value is required for"), "{line}: {error}");
    }
    assert!(
        parse(["rswarm", "run", "busybox", "echo", ""].map(Into::into)).is_ok(),
        "a container's words may be empty"
    );
}

#[test]
fn a_timeout_is_seconds_or_a_duration() {
    for (text, seconds) in [("90", Some(90)), ("1m30s", Some(90)), ("0", Some(0)), ("x", None), ("-5s", None)] {
        let parsed = parse_line(&format!("rswarm stack deploy -c a.yml --timeout {text} s"));
        match (parsed.map(|cli| cli.command), seconds) {
            (Ok(Command::Stack(Lazy(Stack::Deploy(deploy)))), Some(seconds)) => {
                assert_eq!(deploy.wait.timeout, Some(std::time::Duration::from_secs(seconds)));
            }
            (Err(error), None) => {
                let error = error.to_string();
                assert!(error.contains("--timeout") && error.contains("allowed: seconds, or"), "{error}");
            }
            other => panic!("{text}: {other:?}"),
        }
    }
}

#[test]
fn a_role_goes_to_exactly_one_holder() {
    assert!(parse_line("rswarm role grant --oidc-user 17 viewer deployer:shop").is_ok());
    for line in ["role grant viewer", "role revoke --user a --group b viewer", "role grant --user a", "token create ci"]
    {
        assert_eq!(parse_line(&format!("rswarm {line}")).unwrap_err().exit_code(), 2, "{line}");
    }
}

#[test]
fn leave_is_never_suggested_for_a_typo() {
    for word in ["leaf", "leve", "save", "leav"] {
        let error = parse_line(&format!("rswarm {word}")).unwrap_err().to_string();
        assert!(!error.contains("'leave'"), "{error}");
    }
}
