//! The function registry. Plans refer to functions by name, so every node's binary must contain them: DataFusion's
//! built-in functions, Starling's, and linked UDFs.

pub(crate) mod json;
pub(crate) mod nan_to_null;
pub(crate) mod pandas;
mod try_dates;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::execution::{FunctionRegistry, SessionState, SessionStateBuilder, TaskContext};
use datafusion::logical_expr::ScalarUDF;
use datafusion::prelude::SessionConfig;

use crate::exec::value_size::limit_functions;
use crate::functions::nan_to_null::nan_to_null_function;
use crate::sql::chains::chain_function;

/// Functions that [`functions!`](crate::functions) links into the binary.
pub struct LinkedFunctions(pub fn(&mut dyn FunctionRegistry) -> Result<()>);

starling_runtime::task::inventory::collect!(LinkedFunctions);

/// Registers all functions that are linked into the binary: ours, and then those of users.
pub(crate) fn register_linked(registry: &mut dyn FunctionRegistry) -> Result<()> {
    crate::semantics::register_aggregates(registry)?;
    limit_functions(registry)?;
    registry.register_udf(crate::semantics::array_has_function())?;
    registry.register_udf(chain_function())?;
    registry.register_udf(nan_to_null_function())?;
    for function in pandas::pandas_functions().chain(json::json_functions()).chain(try_dates::try_date_functions()) {
        registry.register_udf(function)?;
    }
    registry.register_udf(crate::python::dask_partition_function())?;
    registry.register_udf(crate::semantics::opaque_function())?;
    starling_runtime::task::inventory::iter::<LinkedFunctions>().try_for_each(|linked| (linked.0)(registry))
}

/// The functions that tasks on a node can call.
struct NodeFunctions {
    state: SessionState,
    /// Functions that depend on session settings, such as the time zone.
    config_dependent: Vec<Arc<ScalarUDF>>,
}

impl NodeFunctions {
    fn new() -> Result<NodeFunctions> {
        let mut state = SessionStateBuilder::new_with_default_features().build();
        register_linked(&mut state)?;
        let functions = state.scalar_functions().values();
        let depends_on_config =
            |function: &&Arc<ScalarUDF>| function.inner().with_updated_config(state.config_options()).is_some();
        let config_dependent = functions.filter(depends_on_config).cloned().collect();
        Ok(NodeFunctions { state, config_dependent })
    }
}

/// The context in which a node decodes and runs plans.
///
/// # Errors
/// The linked functions cannot be registered.
pub(crate) fn node_context(config: SessionConfig, runtime: Arc<RuntimeEnv>) -> Result<TaskContext> {
    static FUNCTIONS: OnceLock<Result<NodeFunctions>> = OnceLock::new();
    let functions = FUNCTIONS.get_or_init(NodeFunctions::new).as_ref();
    let NodeFunctions { state, config_dependent } =
        functions.map_err(|error| DataFusionError::Execution(format!("functions cannot be registered: {error}")))?;
    let mut scalar: HashMap<String, Arc<ScalarUDF>> = state.scalar_functions().clone();
    for function in config_dependent {
        if let Some(updated) = function.inner().with_updated_config(config.options()) {
            scalar.insert(function.name().to_owned(), Arc::new(updated));
        }
    }
    Ok(TaskContext::new(
        None,
        state.session_id().to_owned(),
        config,
        scalar,
        state.higher_order_functions().clone(),
        state.aggregate_functions().clone(),
        state.window_functions().clone(),
        runtime,
    ))
}

/// Links your own functions into the binary, so that queries can call them. Like tasks, they must be in the binary of
/// every node.
///
/// ```
/// use std::sync::Arc;
/// use datafusion::arrow::datatypes::DataType;
/// use datafusion::logical_expr::{ColumnarValue, Volatility, create_udf};
/// # use starling_frame::datafusion;
///
/// starling_frame::functions!(|registry| {
///     let same = Arc::new(|args: &[ColumnarValue]| Ok(args[0].clone()));
///     let udf = create_udf("same", vec![DataType::Int64], DataType::Int64, Volatility::Immutable, same);
///     registry.register_udf(Arc::new(udf))?;
///     Ok(())
/// });
/// ```
#[macro_export]
macro_rules! functions {
    ($register:expr) => {
        const _: () = {
            use $crate::__inventory as inventory;
            inventory::submit! { $crate::LinkedFunctions($register) }
        };
    };
}
