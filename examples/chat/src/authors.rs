//! An entity for each author, which counts their lines in all rooms.

use serde::{Deserialize, Serialize};
use starling::entities::{Context, Entity, Handler};

#[derive(Default)]
pub struct Author {
    lines: u64,
}

impl Entity for Author {
    const NAME: &str = "author";
}

/// Counts a line, and answers with the count.
#[derive(Serialize, Deserialize)]
pub struct CountLine;

impl Handler<CountLine> for Author {
    type Reply = u64;

    async fn handle(&mut self, _: CountLine, _: &mut Context<Author>) -> u64 {
        self.lines += 1;
        self.lines
    }
}

starling::entity!(volatile Author: CountLine);
