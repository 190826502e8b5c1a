//! Turns README's first cluster and stack into a script for one machine that has the package.

use crate::Result;

const SECTION: &str = "On your own machines";

/// Returns the script. It checks each `# prints:` with the functions `soon` and `prints`.
pub fn script(readme: &str) -> Result<String> {
    let mut script = String::new();
    let section = readme.split("\n## ").find(|section| section.starts_with(SECTION));
    for block in section.ok_or_else(|| format!("README has no section {SECTION:?}"))?.split("```").skip(1).step_by(2) {
        let (language, text) = block.split_once('\n').unwrap_or_default();
        if language.is_empty() {
            let is_typed =
                |line: &&str| !["cargo ", "apt ", "rswarm node add "].iter().any(|own| line.starts_with(own));
            script.extend(text.lines().filter(is_typed).map(command));
        } else {
            let name = text.lines().next().and_then(|line| line.strip_prefix("# "));
            let name = name.ok_or("a file in README does not start with its name")?;
            script.push_str(&format!("cat > {name} <<'END'\n{text}END\n"));
        }
    }
    Ok(script)
}

fn command(line: &str) -> String {
    match line.split_once("# prints: ") {
        Some((command, output)) => format!("soon prints '{output}' {}\n", command.trim()),
        None => format!("{line}\n"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_script_creates_the_cluster_and_checks_the_stack() {
        let script = super::script(include_str!("../../../README.md")).unwrap();
        assert!(script.starts_with("rswarm init\n"), "{script}");
        assert!(script.contains("cat > stack.yml") && script.contains("prints 'hello' curl "), "{script}");
    }
}
