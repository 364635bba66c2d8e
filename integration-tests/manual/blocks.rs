//! Turns the Rust blocks of Markdown pages into modules.

/// The code of each Rust block, with the line number of its opening fence.
pub(crate) fn extract_rust(page: &str) -> Vec<(usize, String)> {
    let mut blocks = Vec::new();
    let mut lines = (1..).zip(page.lines());
    while let Some((number, line)) = lines.next() {
        let Some(language) = line.trim_start().strip_prefix("```") else { continue };
        let body = lines.by_ref().map(|(_, line)| line).take_while(|line| line.trim() != "```");
        let code: String = body.flat_map(|line| [line, "\n"]).collect();
        if language.starts_with("rust") {
            blocks.push((number, code));
        }
    }
    blocks
}

/// The source of a module for each block. `context` has the format that `context.txt` describes.
///
/// # Errors
/// If a section of the context applies to no block, or includes a block that does not exist.
pub(crate) fn add_context(blocks: &[String], context: &str) -> Result<Vec<String>, String> {
    let mut sections = Vec::new();
    for section in context.split("\n// when: ").skip(1) {
        let (trigger, mut code) = section.split_once('\n').unwrap_or((section, ""));
        if !blocks.iter().any(|block| !is_program(block) && block.contains(trigger)) {
            return Err(format!("no block contains `{trigger}`: update its section in context.txt"));
        }
        if let Some(wanted) = code.trim().strip_prefix("// include: ") {
            let included = blocks.iter().find(|block| block.contains(wanted));
            code = included.ok_or(format!("no block contains `{wanted}`: update its section in context.txt"))?;
        }
        sections.push((trigger, code));
    }
    Ok(blocks.iter().map(|block| if is_program(block) { block.clone() } else { wrap(block, &sections) }).collect())
}

fn is_program(block: &str) -> bool {
    block.contains("fn main(")
}

/// Puts a fragment into a function. Each section opens a scope, so that later names shadow earlier ones.
fn wrap(block: &str, sections: &[(&str, &str)]) -> String {
    let context = sections.iter().filter(|(trigger, code)| block.contains(trigger) && *code != block);
    let body = context.rfold(block.to_owned(), |inner, (_, code)| format!("{code}{{\n{inner}}}\n"));
    format!("async fn fragment() -> Result<(), Box<dyn std::error::Error>> {{\n{body}Ok(())\n}}\n")
}
