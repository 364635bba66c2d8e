//! Starling's own settings of a session, as in `SET starling.wrap_integer_overflow = true`. Only planning reads them,
//! so workers do not get them.

use std::any::Any;

use datafusion::common::config::{ConfigEntry, ConfigExtension, ConfigOptions, ExtensionOptions};
use datafusion::common::{config_datafusion_err, config_err};
use datafusion::error::Result;
use datafusion::logical_expr::{LogicalPlan, SetVariable, Statement};

pub(crate) const WRAP_INTEGER_OVERFLOW: &str = "starling.wrap_integer_overflow";
pub(crate) const TARGET_PARTITIONS: &str = "datafusion.execution.target_partitions";

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SessionSettings {
    pub(crate) wrap_integer_overflow: bool,
    /// The value that Starling has [chosen](crate::plan::width) for `target_partitions`; `None` after a user's `SET`.
    pub(crate) automatic_partitions: Option<usize>,
}

impl SessionSettings {
    pub(crate) fn of(options: &ConfigOptions) -> SessionSettings {
        options.extensions.get::<SessionSettings>().copied().unwrap_or_default()
    }
}

/// Rewrites a `SET` or `RESET` into the form that DataFusion knows. It resets only its own settings, and needs their
/// full names.
pub(crate) fn normalize_statement(mut plan: LogicalPlan) -> LogicalPlan {
    let variable = match &mut plan {
        LogicalPlan::Statement(Statement::SetVariable(set)) => Some(&mut set.variable),
        LogicalPlan::Statement(Statement::ResetVariable(reset)) => Some(&mut reset.variable),
        _ => None,
    };
    if let Some(variable) = variable.filter(|variable| variable.as_str() == "target_partitions") {
        TARGET_PARTITIONS.clone_into(variable);
    }
    match plan {
        LogicalPlan::Statement(Statement::ResetVariable(reset)) if reset.variable == WRAP_INTEGER_OVERFLOW => {
            let value = SessionSettings::default().wrap_integer_overflow.to_string();
            LogicalPlan::Statement(Statement::SetVariable(SetVariable { variable: reset.variable, value }))
        }
        plan => plan,
    }
}

impl ConfigExtension for SessionSettings {
    const PREFIX: &'static str = "starling";
}

impl ExtensionOptions for SessionSettings {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn cloned(&self) -> Box<dyn ExtensionOptions> {
        Box::new(*self)
    }

    fn set(&mut self, key: &str, value: &str) -> Result<()> {
        let name = format!("{}.{key}", Self::PREFIX);
        if name != WRAP_INTEGER_OVERFLOW {
            return config_err!("there is no setting {name}: Starling's only one is {WRAP_INTEGER_OVERFLOW}");
        }
        let parsed = value.to_ascii_lowercase().parse();
        self.wrap_integer_overflow =
            parsed.map_err(|_| config_datafusion_err!("{name} cannot be {value}: use true or false"))?;
        Ok(())
    }

    fn entries(&self) -> Vec<ConfigEntry> {
        vec![ConfigEntry {
            key: WRAP_INTEGER_OVERFLOW.to_owned(),
            value: Some(self.wrap_integer_overflow.to_string()),
            description: "If true, +, - and * of integers wrap around on overflow. If false, they fail.",
        }]
    }
}
