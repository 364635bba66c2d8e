//! Removes unsound functional dependencies. Relying on a false unique key, DataFusion would drop later sort or grouping
//! keys, a `DISTINCT`, or the duplicates of a join.
//!
//! It considers a subset of the grouping keys unique if that subset was unique before a join. It also keeps a key
//! through `unnest`, and overlooks that a `UNIQUE` column may have many NULLs.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, DFSchemaRef, FunctionalDependence, FunctionalDependencies};
use datafusion::error::Result;
use datafusion::logical_expr::LogicalPlan;
use datafusion::optimizer::{OptimizerConfig, OptimizerRule};
use datafusion::sql::sqlparser::ast::{Expr, NamedWindowExpr, Select, WindowFrame, WindowSpec, WindowType};

use super::rewrite_bottom_up;
use crate::sql::syntax_tree::Rewriter;

/// The rules of DataFusion that rely on unique keys.
pub(super) const KEY_DEPENDENT_RULES: [&str; 4] =
    ["replace_distinct_aggregate", "eliminate_join", "eliminate_duplicated_expr", "optimize_projections"];

/// Removes the wrong keys from a plan's schemas. A node gets them back whenever it is rebuilt, so this rule comes
/// before each of the [`KEY_DEPENDENT_RULES`].
#[derive(Debug)]
pub(super) struct SoundUniqueKeys;

impl OptimizerRule for SoundUniqueKeys {
    fn name(&self) -> &str {
        "sound_unique_keys"
    }

    fn rewrite(&self, plan: LogicalPlan, _: &dyn OptimizerConfig) -> Result<Transformed<LogicalPlan>> {
        rewrite_bottom_up(plan, |mut node| {
            let is_changed = match &mut node {
                LogicalPlan::Aggregate(grouping) => {
                    let keys = grouping.group_expr.len();
                    retain_keys(&mut grouping.schema, |key, _| key.source_indices.len() >= keys)?
                }
                LogicalPlan::Unnest(unnest) => retain_keys(&mut unnest.schema, |_, _| false)?,
                LogicalPlan::TableScan(scan) => retain_keys(&mut scan.projected_schema, |key, schema| {
                    !key.nullable || key.source_indices.iter().all(|column| !schema.field(*column).is_nullable())
                })?,
                _ => false,
            };
            Ok(Transformed::new_transformed(node, is_changed))
        })
    }
}

/// Returns true if a key was removed.
fn retain_keys(schema: &mut DFSchemaRef, is_sound: impl Fn(&FunctionalDependence, &DFSchema) -> bool) -> Result<bool> {
    let keys = schema.functional_dependencies();
    let sound: Vec<_> = keys.iter().filter(|key| is_sound(key, schema)).cloned().collect();
    if sound.len() == keys.len() {
        return Ok(false);
    }
    *schema = Arc::new(DFSchema::clone(schema).with_functional_dependencies(FunctionalDependencies::new(sound))?);
    Ok(true)
}

/// Makes the default frame of each ordered window explicit. DataFusion would exclude a row's peers if the first key
/// seems unique, and it decides that before any rule runs.
pub(super) struct DefaultFrames;

impl Rewriter for DefaultFrames {
    fn enter_select(&mut self, select: &mut Select) -> Result<()> {
        for definition in &mut select.named_window {
            if let NamedWindowExpr::WindowSpec(window) = &mut definition.1 {
                set_default_frame(window);
            }
        }
        Ok(())
    }

    fn enter_expr(&mut self, expr: &mut Expr) -> Result<()> {
        if let Expr::Function(call) = expr
            && let Some(WindowType::WindowSpec(window)) = &mut call.over
        {
            set_default_frame(window);
        }
        Ok(())
    }
}

fn set_default_frame(window: &mut WindowSpec) {
    if !window.order_by.is_empty() {
        window.window_frame.get_or_insert_with(WindowFrame::default);
    }
}
