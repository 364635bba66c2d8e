//! Converts filters to iceberg-rust predicates.

use iceberg::expr::{Predicate, Reference};
use iceberg::spec::{Datum, PrimitiveType, Schema, TableMetadata, Transform};

use super::evolution::{is_promoted, partition_fields};
use crate::{Comparison, Filter, Value};

/// The schemas between which the columns of a filter are translated.
pub(super) struct FilterColumns<'a> {
    pub(super) metadata: &'a TableMetadata,
    /// The schema that queries see.
    pub(super) query_schema: &'a Schema,
    /// The schema at the snapshot's commit, to which iceberg-rust binds column names.
    pub(super) snapshot_schema: &'a Schema,
}

impl FilterColumns<'_> {
    /// `None` if the filter can skip no file.
    pub(super) fn convert(&self, filter: &Filter) -> Option<Predicate> {
        Some(match filter {
            Filter::Any => return None,
            Filter::IsNull(index) => self.column(*index)?.0.is_null(),
            Filter::IsNotNull(index) => self.column(*index)?.0.is_not_null(),
            Filter::And(left, right) => {
                self.convert(left).into_iter().chain(self.convert(right)).reduce(Predicate::and)?
            }
            Filter::Or(left, right) => self.convert(left)?.or(self.convert(right)?),
            Filter::Compare(index, comparison, value) => {
                let (column, primitive) = self.column(*index)?;
                let value = convert_value(value, primitive)?;
                match comparison {
                    Comparison::Eq => column.equal_to(value),
                    Comparison::Lt => column.less_than(value),
                    Comparison::LtEq => column.less_than_or_equal_to(value),
                    Comparison::Gt => column.greater_than(value),
                    Comparison::GtEq => column.greater_than_or_equal_to(value),
                }
            }
        })
    }

    /// `None` for a column that cannot prune: after type promotion, older manifests have bounds of another type, and
    /// iceberg-rust fails on decimals with a truncate transform.
    fn column(&self, index: usize) -> Option<(Reference, &PrimitiveType)> {
        let field = self.query_schema.as_struct().fields().get(index)?;
        let is_decimal = matches!(field.field_type.as_primitive_type()?, PrimitiveType::Decimal { .. });
        let is_truncated = partition_fields(self.metadata)
            .any(|partition| partition.source_id == field.id && matches!(partition.transform, Transform::Truncate(_)));
        if is_promoted(self.metadata, field.id) || is_decimal && is_truncated {
            return None;
        }
        Some((Reference::new(self.snapshot_schema.name_by_field_id(field.id)?), field.field_type.as_primitive_type()?))
    }
}

fn convert_value(value: &Value, primitive: &PrimitiveType) -> Option<Datum> {
    let bytes = match (value, primitive) {
        (Value::Boolean(value), _) => return Some(Datum::bool(*value)),
        (Value::String(value), _) => return Some(Datum::string(value)),
        (Value::Integer(number), PrimitiveType::Decimal { .. }) => number.to_be_bytes().to_vec(),
        (Value::Integer(number), PrimitiveType::Int | PrimitiveType::Date) => {
            i32::try_from(*number).ok()?.to_le_bytes().to_vec()
        }
        // iceberg-rust computes the wrong day for some timestamps before 1970.
        (Value::Integer(..0), _) if *primitive != PrimitiveType::Long => return None,
        (Value::Integer(number), _) => i64::try_from(*number).ok()?.to_le_bytes().to_vec(),
    };
    Datum::try_from_bytes(&bytes, primitive.clone()).ok()
}
