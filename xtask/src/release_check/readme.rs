//! Turns README's first cluster and stack into a script for one machine that has the package.

use crate::Result;

const SECTIONS: [&str; 2] = ["On your own machines", "A first stack"];

/// Returns the script. It checks each `# prints:` with the function `prints`.
pub fn script(readme: &str) -> Result<String> {
    let mut script = String::new();
    for title in SECTIONS {
        let section = readme.split("\n## ").find(|section| section.starts_with(title));
        for block in section.ok_or_else(|| format!("README has no section {title:?}"))?.split("```").skip(1).step_by(2)
        {
            let (language, text) = block.split_once('\n').unwrap_or_default();
            if language.is_empty() {
                script.extend(text.lines().filter(|line| !line.starts_with("cargo ")).map(command));
            } else {
                let name = text.lines().next().and_then(|line| line.strip_prefix("# "));
                let name = name.ok_or("a file in README does not start with its name")?;
                script.push_str(&format!("cat > {name} <<'END'\n{text}END\n"));
            }
        }
    }
    Ok(script)
}

fn command(line: &str) -> String {
    let line = line.replace("target/release/", "").replace(" root@SECOND", "");
    match line.split_once("# prints: ") {
        Some((command, output)) => format!("prints '{output}' {}\n", command.trim()),
        None => format!("{line}\n"),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_script_creates_the_cluster_and_checks_the_stack() {
        let script = super::script(include_str!("../../../README.md")).unwrap();
        assert!(script.starts_with("rswarm node add --init localhost\n"), "{script}");
        assert!(script.contains("cat > compose.yml") && script.contains("prints 'hello' curl "), "{script}");
    }
}
