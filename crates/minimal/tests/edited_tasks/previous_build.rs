//! The node of the old build in the test `edited_tasks`.

#![allow(missing_docs, unreachable_pub, reason = "this is a part of a test")]

mod shop;

fn main() -> std::process::ExitCode {
    starling::main()
}
