//! Compiles the Rust blocks of the README and the manual, without running them. `build.rs` extracts them.

mod blocks;

#[allow(unused, nonstandard_style, non_local_definitions, reason = "examples are incomplete")]
#[allow(clippy::all, clippy::large_futures, clippy::print_stdout, clippy::unwrap_used, reason = "and short")]
mod extracted {
    include!(concat!(env!("OUT_DIR"), "/modules.rs"));
}

/// Stands for a value that a page leaves out.
fn given<T>() -> T {
    unreachable!("the blocks are not run")
}

#[test]
fn the_readme_and_the_manual_have_compiled_blocks() {
    let modules = include_str!(concat!(env!("OUT_DIR"), "/modules.rs"));
    assert!(modules.contains("mod README_md_") && modules.contains("mod docs_"), "{modules}");
}

#[test]
fn only_rust_blocks_are_extracted() {
    let page = "```sh\nls\n```\nText.\n```rust\none();\n```\n- Item:\n  ```rust title=\"x\"\n  two();\n  ```\n";
    assert_eq!(blocks::extract_rust(page), [(5, "one();\n".to_owned()), (9, "  two();\n".to_owned())]);
}

#[test]
fn a_fragment_gets_only_its_own_context_and_a_program_gets_none() {
    let codes = ["struct A;\n", "A.run(x);\n", "y.run();\n", "fn main() { x }\n"].map(str::to_owned);
    let context = "\n// when: A\n// include: struct A\n// when: x\nlet x = 1;\n// when: y\nlet y = 2;";
    let sources = blocks::add_context(&codes, context).unwrap();
    assert_eq!(sources[0].matches("struct A").count(), 1);
    assert!(sources[1].contains("{\nstruct A;\n{\nlet x = 1;{\nA.run(x);\n}\n}\nOk(())"), "{}", sources[1]);
    assert_eq!(sources[3], codes[3]);
}

#[test]
fn outdated_context_is_an_error() {
    for context in ["\n// when: gone\nlet x = 1;", "\n// when: run\n// include: gone"] {
        let error = blocks::add_context(&["run();\n".to_owned()], context).unwrap_err();
        assert!(error.starts_with("no block contains `gone`"), "{error}");
    }
}
