//! Implements DataFusion's asynchronous trait methods without the compile time of `#[async_trait]`.
//!
//! That attribute creates a method's future under `where` clauses, where rustc does not use its global cache of proofs.
//! If the future holds an `Expr` or a `LogicalPlan`, proving it `Send` then takes several seconds for each method.

/// Implements a trait's method by an inherent `async fn` with the same parameters: `forward!(scan => Table::read)`.
macro_rules! forward {
    (scan => $type:ident::$target:ident) => {
        $crate::async_methods::forward!(scan => $type::$target, <'state, 'projection, 'filters>(
            state: &'state dyn datafusion::catalog::Session,
            projection: Option<&'projection Vec<usize>>,
            filters: &'filters [datafusion::logical_expr::Expr],
            limit: Option<usize>
        ) -> dyn datafusion::physical_plan::ExecutionPlan);
    };
    (insert_into => $type:ident::$target:ident) => {
        $crate::async_methods::forward!(insert_into => $type::$target, <'state>(
            state: &'state dyn datafusion::catalog::Session,
            input: std::sync::Arc<dyn datafusion::physical_plan::ExecutionPlan>,
            op: datafusion::logical_expr::dml::InsertOp
        ) -> dyn datafusion::physical_plan::ExecutionPlan);
    };
    (create => $type:ident::$target:ident) => {
        $crate::async_methods::forward!(create => $type::$target, <'state, 'command>(
            state: &'state dyn datafusion::catalog::Session,
            command: &'command datafusion::logical_expr::CreateExternalTable
        ) -> dyn datafusion::catalog::TableProvider);
    };
    (create_physical_plan => $type:ident::$target:ident) => {
        $crate::async_methods::forward!(create_physical_plan => $type::$target, <'plan, 'state>(
            plan: &'plan datafusion::logical_expr::LogicalPlan,
            state: &'state dyn datafusion::catalog::Session
        ) -> dyn datafusion::physical_plan::ExecutionPlan);
    };
    ($method:ident => $type:ident::$target:ident, <$($life:lifetime),*>($($name:ident: $arg:ty),*) -> $output:ty) => {
        fn $method<'this, $($life,)* 'future>(
            &'this self,
            $($name: $arg),*
        ) -> futures::future::BoxFuture<'future, datafusion::error::Result<std::sync::Arc<$output>>>
        where
            'this: 'future,
            $($life: 'future,)*
        {
            // A nested function does not inherit the `where` clauses. The type of `_bounds` implies them instead.
            fn boxed<'future, $($life),*>(
                this: &'future $type,
                _bounds: [&'future ($(&$life (),)*); 0],
                $($name: $arg),*
            ) -> futures::future::BoxFuture<'future, datafusion::error::Result<std::sync::Arc<$output>>> {
                Box::pin(this.$target($($name),*))
            }
            boxed(self, [], $($name),*)
        }
    };
}
pub(crate) use forward;
