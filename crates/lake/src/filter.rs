//! Format-independent predicates for file pruning.

/// A condition that holds for all rows that a query needs. Columns are indices into the snapshot's schema.
///
/// There is no negation, so any part may be replaced by [`Filter::Any`].
#[derive(Clone, Debug)]
pub enum Filter {
    /// Holds for every row.
    Any,
    /// Compares a column with a value of its type.
    Compare(usize, Comparison, Value),
    /// The column is NULL.
    IsNull(usize),
    /// The column is not NULL.
    IsNotNull(usize),
    /// Both hold.
    And(Box<Filter>, Box<Filter>),
    /// At least one holds.
    Or(Box<Filter>, Box<Filter>),
}

/// The operator between a column and a value.
#[derive(Clone, Copy, Debug)]
pub enum Comparison {
    /// `=`
    Eq,
    /// `<`
    Lt,
    /// `<=`
    LtEq,
    /// `>`
    Gt,
    /// `>=`
    GtEq,
}

/// A non-null literal. Floats are unsupported, because min/max statistics exclude NaN.
#[derive(Clone, Debug)]
pub enum Value {
    /// A boolean.
    Boolean(bool),
    /// An integer, or the one by which Arrow stores a date, timestamp or decimal.
    Integer(i128),
    /// A string.
    String(String),
}
