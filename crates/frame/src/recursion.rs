//! Stack overflow protection for deep plans and expressions, and limits on their depth.
//!
//! DataFusion recurses into these trees, and a client's threads may have small stacks. So the recursion switches to a
//! new stack segment when little space is left. Trees that are still too deep after `sql::chains` has flattened them
//! are rejected.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use datafusion::common::config::Dialect;
use datafusion::common::plan_err;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::{self, SetExpr};
use datafusion::sql::sqlparser::dialect::dialect_from_str;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::tokenizer::{Token, Tokenizer};

use crate::sql::syntax_tree::{Rewriter, visit};

/// The maximum nesting depth of a statement's expressions, and of its operators.
pub(crate) const LEVELS_MAX: usize = 1_000;

/// The largest number of operators in a plan. A view or CTE counts once for each use, so that a short statement can
/// have very many.
const OPERATORS_MAX: usize = 200_000;

/// The largest number of operators and operands in one chain.
const CHAIN_TOKENS_MAX: usize = 1_000_000;

/// Stack bytes per token for dropping a syntax tree that has not been flattened.
const TOKEN_BYTES: usize = 128;

/// With less stack left than this, the next recursive call gets a new segment of `STACK_SEGMENT_BYTES`.
const RED_ZONE_BYTES: usize = 256 << 10;
const STACK_SEGMENT_BYTES: usize = 4 << 20;

/// Stack bytes per level for comparing, cloning or dropping an expression. These are derived impls, which cannot grow
/// the stack.
const LEVEL_BYTES: usize = if cfg!(debug_assertions) { 24 << 10 } else { 8 << 10 };

/// Stack bytes per level on the caller's thread, where DataFusion recurses to derive column names from expressions.
const CALLER_LEVEL_BYTES: usize = if cfg!(debug_assertions) { 12 << 10 } else { 5 << 9 };

/// The maximum stack size for a statement. The OS commits only the pages that are used.
const STATEMENT_STACK_BYTES_MAX: usize = 4 << 30;

/// Every thread has enough stack for this many levels.
const LEVELS_SHALLOW: usize = 128;

/// Runs one step of a recursion, on a new stack if little is left.
pub(crate) fn grow_stack<T>(run: impl FnOnce() -> T) -> T {
    stacker::maybe_grow(RED_ZONE_BYTES, STACK_SEGMENT_BYTES, run)
}

/// Runs a task on a stack that is large enough for an encoded plan of this size. `ulimit` may have made the stack of
/// the task's thread small.
pub(crate) fn with_task_stack<T>(plan_bytes: usize, run: impl FnOnce() -> T) -> T {
    const ENCODED_LEVEL_BYTES_MIN: usize = 4;
    let bytes = (plan_bytes / ENCODED_LEVEL_BYTES_MIN).min(LEVELS_MAX) * LEVEL_BYTES;
    stacker::maybe_grow(bytes, bytes + STACK_SEGMENT_BYTES, run)
}

/// Polls and drops `future` on a stack that is large enough for expressions of depth `levels`.
pub(crate) async fn with_statement_stack<F: Future>(levels: usize, future: F) -> F::Output {
    if levels <= LEVELS_SHALLOW {
        return future.await;
    }
    with_stack(levels.saturating_mul(LEVEL_BYTES).min(STATEMENT_STACK_BYTES_MAX), future).await
}

/// Polls a future that parses, checks and plans `sql`, on a stack that is large enough.
pub(crate) async fn with_text_stack<T>(
    sql: &str,
    dialect: &Dialect,
    future: impl Future<Output = Result<T>>,
) -> Result<T> {
    match text_depth(sql, dialect) {
        tokens if tokens <= LEVELS_SHALLOW => future.await,
        tokens if tokens <= CHAIN_TOKENS_MAX => {
            with_stack(tokens.min(2 * LEVELS_MAX) * LEVEL_BYTES + tokens * TOKEN_BYTES, future).await
        }
        tokens => plan_err!(
            "an expression has {tokens} operators and operands, and the limit is {CHAIN_TOKENS_MAX}: put its values into a table"
        ),
    }
}

async fn with_stack<F: Future>(bytes: usize, future: F) -> F::Output {
    let mut future = pin!(Some(future));
    poll_fn(|context| {
        stacker::maybe_grow(bytes, bytes + STACK_SEGMENT_BYTES, || {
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
pub(crate) fn levels_max() -> usize {
    stacker::remaining_stack().map_or(usize::MAX, |bytes| bytes / CALLER_LEVEL_BYTES)
}

/// Fails if a parsed statement is too deep. `stack_levels` is the result of [`levels_max`] on the caller's thread.
pub(crate) fn check_statement(statement: &mut Statement, stack_levels: usize) -> Result<()> {
    let mut levels = DepthChecker::default();
    visit(statement, &mut levels)?;
    check_expression(levels.max_depth, stack_levels)
}

/// Fails if a plan, with the views in it, is too deep or too large.
pub(crate) fn check_plan(plan: &LogicalPlan, stack_levels: usize) -> Result<()> {
    check_operators(plan, 1, &mut 0)?;
    check_expression(plan_depth(plan)?, stack_levels)
}

fn check_operators(plan: &LogicalPlan, level: usize, count: &mut usize) -> Result<TreeNodeRecursion> {
    check_query(level)?;
    *count += 1;
    if *count > OPERATORS_MAX {
        return plan_err!(
            "the query has more than {OPERATORS_MAX} operators, with each view and CTE counted once for each use: store \
             a part of it with CREATE TABLE AS or COPY"
        );
    }
    plan.apply_subqueries(|subquery| grow_stack(|| check_operators(subquery, level + 1, count)))?;
    plan.apply_children(|input| grow_stack(|| check_operators(input, level + 1, count)))
}

fn check_query(levels: usize) -> Result<()> {
    if levels > LEVELS_MAX {
        return plan_err!(
            "the query nests joins, subqueries and set operations more than {LEVELS_MAX} levels deep: store a part of it \
             with CREATE TABLE AS or COPY"
        );
    }
    Ok(())
}

fn check_expression(levels: usize, stack_levels: usize) -> Result<()> {
    if levels > LEVELS_MAX {
        return plan_err!("an expression is nested more than {LEVELS_MAX} levels deep: write it in parts");
    }
    if levels > stack_levels {
        return plan_err!(
            "an expression is nested {levels} levels deep, but the stack of this thread allows only \
             {stack_levels}: run the query on a thread with a larger stack, or write the expression in parts"
        );
    }
    Ok(())
}

#[derive(Default)]
struct DepthChecker {
    current: usize,
    max_depth: usize,
}

impl Rewriter for DepthChecker {
    fn enter_query(&mut self, query: &mut ast::Query) -> Result<()> {
        check_set_operations(&query.body)
    }

    fn enter_select(&mut self, select: &mut ast::Select) -> Result<()> {
        check_query(select.from.iter().map(|table| 1 + table.joins.len()).sum())
    }

    fn enter_expr(&mut self, _: &mut ast::Expr) -> Result<()> {
        self.current += 1;
        self.max_depth = self.max_depth.max(self.current);
        check_nesting(self.current)
    }

    fn leave_expr(&mut self, _: &mut ast::Expr) -> Result<()> {
        self.current -= 1;
        Ok(())
    }
}

/// Fails if the set operations of a query are too deep.
pub(crate) fn check_set_operations(body: &SetExpr) -> Result<()> {
    let mut pending = vec![(body, 1)];
    while let Some((body, level)) = pending.pop() {
        check_query(level)?;
        if let SetExpr::SetOperation { left, right, .. } = body {
            pending.extend([(&**left, level + 1), (&**right, level + 1)]);
        }
    }
    Ok(())
}

/// Fails if an expression is too deep for any thread.
pub(crate) fn check_nesting(levels: usize) -> Result<()> {
    check_expression(levels, usize::MAX)
}

/// The maximum expression depth in a plan.
pub(crate) fn plan_depth(plan: &LogicalPlan) -> Result<usize> {
    let mut max_depth = 0;
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            max_depth = expr_depth(expr)?.max(max_depth);
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(max_depth)
}

fn expr_depth(expr: &Expr) -> Result<usize> {
    let mut max_depth = 0;
    let mut pending = vec![(expr, 1)];
    while let Some((expr, level)) = pending.pop() {
        max_depth = max_depth.max(level);
        expr.apply_children(|child| {
            pending.push((child, level + 1));
            Ok(TreeNodeRecursion::Continue)
        })?;
    }
    Ok(max_depth)
}

/// An upper bound on the expression depth of a statement, from its tokens: each operator and operand counts as a
/// level, and a comma resets the count. Each query adds the levels of its operators.
fn text_depth(sql: &str, dialect: &Dialect) -> usize {
    let tokens = dialect_from_str(dialect).map(|dialect| Tokenizer::new(&*dialect, sql).tokenize());
    // The parser will report the tokenizer's error.
    let Some(Ok(tokens)) = tokens else { return 0 };
    let keywords = [Keyword::SELECT, Keyword::VALUES, Keyword::JOIN];
    let is_query = |token: &&Token| matches!(token, Token::Word(word) if keywords.contains(&word.keyword));
    let query_levels = 4 * tokens.iter().filter(is_query).count();
    let (mut max_depth, mut chain_tokens) = (0, 0);
    // The maximum token count so far within the innermost open parenthesis.
    let mut inner = 0;
    // For each open parenthesis: the token count before it, and the `inner` of the enclosing one.
    let mut outer: Vec<(usize, usize)> = Vec::new();
    for token in tokens {
        match token {
            Token::Whitespace(_) | Token::Period => {}
            Token::LParen | Token::LBracket => {
                outer.push((chain_tokens, inner));
                inner = chain_tokens;
            }
            Token::RParen | Token::RBracket => {
                // An operator after the parenthesis is one level above the deeper of its operands.
                let (before, inner_before) = outer.pop().unwrap_or_default();
                chain_tokens = before.max(inner - before) + 1;
                inner = inner.max(inner_before);
            }
            Token::Comma | Token::SemiColon => chain_tokens = outer.last().map_or(0, |(before, _)| *before),
            _ => chain_tokens += 1,
        }
        inner = inner.max(chain_tokens);
        max_depth = max_depth.max(chain_tokens);
    }
    max_depth + query_levels
}

#[cfg(test)]
mod tests {
    use datafusion::prelude::SessionContext;

    use super::*;

    fn depth(remaining: u32) -> u32 {
        // Takes more stack than the test's thread has.
        let padding = std::hint::black_box([remaining; 256]);
        if remaining == 0 { padding[0] } else { 1 + grow_stack(|| depth(remaining - 1)) }
    }

    #[test]
    fn recursion_can_exceed_the_thread_stack() {
        let thread = std::thread::Builder::new().stack_size(512 << 10).spawn(|| depth(20_000)).unwrap();
        assert_eq!(thread.join().unwrap(), 20_000);
    }

    #[tokio::test]
    async fn a_deep_statement_has_a_large_stack_wherever_it_is_polled() {
        let remaining = with_statement_stack(10_000, async {
            tokio::task::yield_now().await;
            stacker::remaining_stack()
        });
        assert!(remaining.await.is_none_or(|remaining| remaining >= 10_000 * LEVEL_BYTES));
    }

    #[tokio::test]
    async fn text_depth_is_an_upper_bound_on_expression_depth() {
        let (sum, part) = (vec!["a"; 500].join("+"), vec!["a"; 100].join("+"));
        let list = (0..500).map(|number| format!("'x, y (z {number}'")).collect::<Vec<_>>().join(", ");
        let either = vec!["a IN (1, 2, 3)"; 300].join(" OR ");
        let context = SessionContext::new();
        context.sql("CREATE TABLE t AS VALUES (1)").await.unwrap();
        let dialect = context.copied_config().options().sql_parser.dialect;
        for (text, min_depth, max_depth) in [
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
            let estimate = text_depth(&text, &dialect);
            assert!((min_depth..=max_depth).contains(&estimate), "{estimate} levels in {text}");
            let text = text.replace("a", "column1").replace("SELECT column1 FROM t -- it's", "SELECT column1 FROM t");
            let plan = with_statement_stack(estimate, context.state().create_logical_plan(&text)).await.unwrap();
            assert!(plan_depth(&plan).unwrap() <= estimate.max(2), "{text}");
        }
    }
}
