//! Gives recursion over deep plans and expressions enough stack. Generated queries have them: a sum of thousands of
//! terms is a tree of thousands of levels.
//!
//! DataFusion recurses into such trees, and a client's threads may have small stacks. The recursion moves to a new
//! stack if its thread's is short.

use std::future::{Future, poll_fn};
use std::ops::ControlFlow;
use std::pin::pin;
use std::task::Poll;

use datafusion::common::config::Dialect;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, Visit, Visitor};
use datafusion::sql::sqlparser::dialect::dialect_from_str;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};

/// With less stack left than this, the next step into a plan or an expression gets a new one of `STEP_STACK_BYTES`.
const STEP_BYTES: usize = 256 << 10;
const STEP_STACK_BYTES: usize = 4 << 20;

/// The stack that one level takes when an expression is compared, copied or dropped. This recursion is derived code,
/// which cannot move to a new stack.
const LEVEL_BYTES: usize = if cfg!(debug_assertions) { 24 << 10 } else { 8 << 10 };

/// The stack that one level takes on the thread of the frame's user, where DataFusion recurses to name columns by their
/// expressions.
const USERS_LEVEL_BYTES: usize = if cfg!(debug_assertions) { 12 << 10 } else { 5 << 9 };

/// The largest stack of a statement. The system provides its memory only as far as it is used.
const STATEMENT_STACK_BYTES_MAX: usize = 4 << 30;

/// Every thread has enough stack for this many levels.
const LEVELS_SHALLOW: usize = 128;

/// Runs one step of a recursion, on a new stack if little is left.
pub(super) fn step<T>(run: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(STEP_BYTES, STEP_STACK_BYTES, run)
}

/// Polls a future that recurses into expressions of this many levels, and drops it, on a stack that is large enough.
pub(super) async fn statement<F: Future>(levels: usize, future: F) -> F::Output {
    if levels <= LEVELS_SHALLOW {
        return future.await;
    }
    let bytes = levels.saturating_mul(LEVEL_BYTES).min(STATEMENT_STACK_BYTES_MAX);
    let mut future = pin!(Some(future));
    poll_fn(|context| {
        stacker::maybe_grow(bytes, bytes + STEP_STACK_BYTES, || {
            let Some(running) = future.as_mut().as_pin_mut() else { return Poll::Pending };
            let polled = running.poll(context);
            if polled.is_ready() {
                future.set(None);
            }
            polled
        })
    })
    .await
}

/// The number of expression levels for which this thread's stack is large enough.
pub(super) fn levels_max() -> usize {
    stacker::remaining_stack().map_or(usize::MAX, |bytes| bytes / USERS_LEVEL_BYTES)
}

/// Fails if there are more than `most` levels.
pub(super) fn limit(levels: usize, most: usize) -> Result<()> {
    if levels <= most {
        return Ok(());
    }
    let what = format!(
        "an expression has {levels} levels, nested in each other, and the stack of this thread has room for {most}: ask on a thread with \
         a larger stack, or write the expression in parts"
    );
    Err(DataFusionError::Plan(what))
}

/// The largest number of expression levels in a parsed statement. Counting them is quick, planning very many is not.
pub(super) fn levels_of_statement(statement: &Statement) -> usize {
    let Statement::Statement(statement) = statement else { return 0 };
    let mut levels = Levels::default();
    // The visitor never breaks off.
    let _ = statement.visit(&mut levels);
    levels.most
}

#[derive(Default)]
struct Levels {
    now: usize,
    most: usize,
}

impl Visitor for Levels {
    type Break = ();

    fn pre_visit_expr(&mut self, _: &ast::Expr) -> ControlFlow<()> {
        self.now += 1;
        self.most = self.most.max(self.now);
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, _: &ast::Expr) -> ControlFlow<()> {
        self.now -= 1;
        ControlFlow::Continue(())
    }
}

/// The largest number of expression levels in a plan.
pub(super) fn levels(plan: &LogicalPlan) -> Result<usize> {
    let mut most = 0;
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            most = levels_of(expr)?.max(most);
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(most)
}

fn levels_of(expr: &Expr) -> Result<usize> {
    let mut most = 0;
    let mut found = vec![(expr, 1)];
    while let Some((expr, level)) = found.pop() {
        most = most.max(level);
        expr.apply_children(|child| {
            found.push((child, level + 1));
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    Ok(most)
}

/// An upper estimate of the expression levels in a statement, from its text: each operator and operand counts as a
/// level, and a comma starts anew.
pub(super) fn levels_of_text(sql: &str, dialect: &Dialect) -> usize {
    let tokens = dialect_from_str(dialect).map(|dialect| Tokenizer::new(&*dialect, sql).tokenize());
    // The parser fails for a text that has no tokens.
    let Some(Ok(tokens)) = tokens else { return 0 };
    let (mut most, mut words) = (0, 0);
    // The largest count of words so far within the innermost open parenthesis.
    let mut inner = 0;
    // For each open parenthesis: the count of words before it, and `inner` of the one around it.
    let mut outer: Vec<(usize, usize)> = Vec::new();
    for token in tokens {
        match token {
            Token::Whitespace(_) | Token::Period => {}
            Token::LParen | Token::LBracket => {
                outer.push((words, inner));
                inner = words;
            }
            Token::RParen | Token::RBracket => {
                // An operator behind the parenthesis is a level above the deeper of its two sides.
                let (before, inner_before) = outer.pop().unwrap_or_default();
                words = before.max(inner - before) + 1;
                inner = inner.max(inner_before);
            }
            Token::Comma | Token::SemiColon => words = outer.last().map_or(0, |(before, _)| *before),
            _ => words += 1,
        }
        inner = inner.max(words);
        most = most.max(words);
    }
    most
}

#[cfg(test)]
mod tests {
    use datafusion::prelude::SessionContext;

    use super::*;

    fn depth(left: u32) -> u32 {
        // Takes more stack than the test's thread has.
        let ballast = std::hint::black_box([left; 256]);
        if left == 0 { ballast[0] } else { 1 + step(|| depth(left - 1)) }
    }

    #[test]
    fn a_recursion_in_steps_is_deeper_than_the_threads_stack() {
        let thread = std::thread::Builder::new().stack_size(512 << 10).spawn(|| depth(20_000)).unwrap();
        assert_eq!(thread.join().unwrap(), 20_000);
    }

    #[tokio::test]
    async fn a_deep_statement_has_a_large_stack_wherever_it_is_polled() {
        let left = statement(10_000, async {
            tokio::task::yield_now().await;
            stacker::remaining_stack()
        });
        assert!(left.await.is_none_or(|left| left >= 10_000 * LEVEL_BYTES));
    }

    #[tokio::test]
    async fn a_text_tells_at_least_as_many_levels_as_its_expressions_have() {
        let (sum, part) = (vec!["a"; 500].join("+"), vec!["a"; 100].join("+"));
        let list = (0..500).map(|number| format!("'x, y (z {number}'")).collect::<Vec<_>>().join(", ");
        let either = vec!["a IN (1, 2, 3)"; 300].join(" OR ");
        let context = SessionContext::new();
        context.sql("CREATE TABLE t AS VALUES (1)").await.unwrap();
        let dialect = context.copied_config().options().sql_parser.dialect;
        for (text, least, most) in [
            (format!("SELECT {sum} FROM t"), 500, 2_000),
            (format!("SELECT a IN (1, {sum}) FROM t"), 500, 2_000),
            (format!("SELECT a FROM t WHERE {either}"), 300, 3_000),
            (format!("SELECT {list} FROM t"), 1, 40),
            ("SELECT a FROM t -- it's".to_owned(), 1, 40),
            (format!("-- it's\nSELECT {sum} FROM t"), 500, 2_000),
            (format!("SELECT {part} /*, */ + {part} /*, */ + {part} /*, */ + {part} FROM t"), 400, 1_600),
            (format!(r"SELECT E'it\'s', {sum} FROM t"), 500, 2_000),
            (format!("SELECT ((({part}) + {part}) + {part}) + {part} FROM t"), 400, 1_600),
        ] {
            let estimate = levels_of_text(&text, &dialect);
            assert!((least..=most).contains(&estimate), "{estimate} levels in {text}");
            let text = text.replace("a", "column1").replace("SELECT column1 FROM t -- it's", "SELECT column1 FROM t");
            let plan = statement(estimate, context.state().create_logical_plan(&text)).await.unwrap();
            assert!(levels(&plan).unwrap() <= estimate.max(2), "{text}");
        }
    }
}
