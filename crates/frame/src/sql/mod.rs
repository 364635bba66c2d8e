//! The SQL front end, from statement text to `DataFrame`. Rust programs, `node sql` and Python all use it.
//!
//! ```text
//!  parse -> flatten long chains (chains) -> check limits (recursion, cte_expansion) -> bind parameters -> logical plan
//! ```

pub(crate) mod chains;
mod cte_expansion;
mod json_operators;
pub(crate) mod parameters;
pub(crate) mod syntax_tree;

use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::prelude::DataFrame;
use datafusion::sql::parser::Statement;

use self::parameters::Parameters;
use crate::plan::labels::with_query_title;
use crate::plan::width::{SettingChange, follow_slots};
use crate::read::tables::{WorkingDirectory, resolve_store_locations};
use crate::session::Frames;
use crate::write::formulas;
use crate::{recursion, semantics, settings};

/// Plans a statement. DDL such as `CREATE VIEW` takes effect immediately.
pub(crate) async fn plan_text(frames: &Frames, sql: &str) -> Result<DataFrame> {
    plan_text_in(frames, Box::new(frames.context().state()), sql, None).await
}

/// Like [`plan_text`], with parameters and the tables of `state`.
pub(crate) async fn plan_text_in(
    frames: &Frames,
    state: Box<SessionState>,
    sql: &str,
    parameters: Option<&Parameters>,
) -> Result<DataFrame> {
    let levels_max = recursion::levels_max();
    let dialect = state.config_options().sql_parser.dialect;
    let parse = || -> Result<Statement> {
        let mut statement = state.sql_to_statement(sql, &dialect)?;
        if sql.contains("->") {
            json_operators::replace_by_calls(&mut statement)?;
        }
        Ok(statement)
    };
    let planning = Box::pin(async {
        let mut statement = parse()?;
        let is_flattened = chains::flatten(&mut statement)?;
        recursion::check_statement(&mut statement, levels_max)?;
        cte_expansion::check_statement(&mut statement)?;
        let plan = match plan_statement(&state, statement, parameters).await {
            // In `SELECT a + b + c ... GROUP BY a + b`, flattening removes the grouping key as a subexpression.
            Err(error) if is_flattened => {
                let mut original = parse()?;
                recursion::check_statement(&mut original, levels_max).map_err(|_| error)?;
                plan_statement(&state, original, parameters).await?
            }
            planned => planned?,
        };
        recursion::check_plan(&plan, levels_max)?;
        semantics::check_untyped_columns(&plan)?;
        let plan = if is_flattened { chains::merge_unions(plan)? } else { plan };
        let plan = settings::normalize_statement(plan);
        let change = SettingChange::of(&plan);
        follow_slots(frames);
        frames.context().execute_logical_plan(plan).await.inspect(|_| change.record(frames))
    });
    Ok(with_query_title(recursion::with_text_stack(sql, &dialect, planning).await?, sql))
}

/// The logical plan of a statement that is shallow enough for recursion.
async fn plan_statement(
    state: &SessionState,
    mut statement: Statement,
    parameters: Option<&Parameters>,
) -> Result<LogicalPlan> {
    if let Some(directory) = state.config().get_extension::<WorkingDirectory>() {
        directory.resolve_statement(&mut statement);
    }
    resolve_store_locations(state, &mut statement)?;
    // This comes after all other rewrites, so that none of them can turn a value into text or a name.
    if let Some(parameters) = parameters {
        parameters.bind(&mut statement)?;
    }
    formulas::apply_copy_option(semantics::plan_statement(state, statement).await?)
}
