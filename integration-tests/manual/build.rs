//! Writes each Rust block of the README and the manual to a file that is named after its page and line. `pages.rs`
//! compiles them.

mod blocks;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

const ROOT: &str = "../..";
const PAGES: [&str; 2] = ["README.md", "docs"];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=context.txt");
    let mut pages = Vec::new();
    for path in PAGES {
        println!("cargo::rerun-if-changed={ROOT}/{path}");
        find_pages(Path::new(ROOT).join(path), &mut pages)?;
    }
    pages.sort();

    let (mut names, mut codes) = (Vec::new(), Vec::new());
    for page in pages {
        let name = page.strip_prefix(ROOT)?.to_string_lossy().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        for (line, code) in blocks::extract_rust(&fs::read_to_string(&page)?) {
            names.push(format!("{name}_{line}"));
            codes.push(code);
        }
    }

    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut modules = String::new();
    for (name, source) in names.iter().zip(blocks::add_context(&codes, &fs::read_to_string("context.txt")?)?) {
        fs::write(out.join(format!("{name}.rs")), source)?;
        modules += &format!("mod {name} {{ include!(\"{name}.rs\"); }}\n");
    }
    Ok(fs::write(out.join("modules.rs"), modules)?)
}

fn find_pages(path: PathBuf, pages: &mut Vec<PathBuf>) -> io::Result<()> {
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            find_pages(entry?.path(), pages)?;
        }
    } else if path.extension().is_some_and(|extension| extension == "md") {
        pages.push(path);
    }
    Ok(())
}
