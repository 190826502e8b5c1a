//! Lists the files in `web/`, so that the program contains them.

use std::path::Path;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=web");
    let mut names = Vec::new();
    for folder in ["", "pages/"] {
        for entry in fs::read_dir(Path::new("web").join(folder))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if !name.starts_with('.') && [".html", ".css", ".js", ".svg"].iter().any(|ending| name.ends_with(ending)) {
                names.push(format!("{folder}{name}"));
            }
        }
    }
    names.sort();
    let row = |name: &String| {
        format!("({name:?}, include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/web/\", {name:?})))")
    };
    let rows: Vec<String> = names.iter().map(row).collect();
    let folder = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&folder).join("files.rs"), format!("&[{}]", rows.join(",\n")))
}
