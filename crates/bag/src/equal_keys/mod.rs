//! Lowers the groupings and joins whose keys must be decoded to be compared, since equal keys may have several encodings.
//!
//! The stages stay those of other keys, but do not split their outputs. Tasks that know the key's type then split them
//! by the key's `Hash`, and give equal keys one encoding before they merge, group or join.
//!
//! A worker learns a type only from a closure. If no closure before `distinct` or `frequencies` has the type of the
//! items, the client compares them, after the workers have merged those with the same encoding.

#[cfg(test)]
mod cluster_tests;
mod tasks;

use std::sync::Arc;

use starling_runtime::task::Future;
use starling_runtime::task::items::{Buckets, FnRef, KeyEquality, KeyUnifier};

pub(crate) use self::tasks::EqualityRef;
use self::tasks::{KeyPart, gather_call, join_call, merge_call, shuffle_call, split_by_key, split_call, unify_keys};
use crate::BagError;
use crate::plan::{BagPlan, BagSource, Grouping, MergeSpec, StageEnd};
use crate::run::{BagRun, PartitionSelection};
use crate::stage::merge;

/// How the keys of an aggregation are compared.
pub(crate) enum KeyComparison {
    ByEncoding,
    OnWorkers(EqualityRef),
    OnClient(KeyEquality),
}

impl KeyComparison {
    pub(crate) fn of(input: &BagPlan, group: &Grouping) -> KeyComparison {
        match group {
            Grouping::FoldBy { key, .. } | Grouping::DistinctBy { key } => {
                EqualityRef::of_key(key).map_or(KeyComparison::ByEncoding, KeyComparison::OnWorkers)
            }
            Grouping::Frequencies(items) | Grouping::Distinct(items) if items.needs_decoding() => {
                find_in_plan(input, items).map_or(KeyComparison::OnClient(*items), KeyComparison::OnWorkers)
            }
            Grouping::Frequencies(_) | Grouping::Distinct(_) => KeyComparison::ByEncoding,
        }
    }
}

/// Finds a closure that has this type. The workers must have the plan's closures anyway.
fn find_in_plan(plan: &BagPlan, items: &KeyEquality) -> Option<EqualityRef> {
    let in_steps = plan.steps.iter().rev().find_map(|step| EqualityRef::of_type(step.function()?, items));
    in_steps.or_else(|| match &*plan.source {
        BagSource::Concat(plans) => plans.iter().find_map(|plan| find_in_plan(plan, items)),
        BagSource::Aggregate { input, .. } | BagSource::Repartition { input, .. } => find_in_plan(input, items),
        _ => None,
    })
}

impl BagRun<'_> {
    /// Merges the keyed outputs of a stage, each with one bucket, into `parts` outputs.
    pub(crate) fn merge_on_workers(
        &mut self,
        mut outputs: Vec<Future<Buckets>>,
        equality: &EqualityRef,
        spec: &MergeSpec,
        parts: u32,
    ) -> Vec<Future<Buckets>> {
        if parts > 1 {
            let split = |output| self.cluster().submit(split_call(equality, output, parts));
            outputs = outputs.into_iter().map(split).collect();
        }
        let mut merged = Vec::new();
        for (inputs, index) in self.pick_buckets(outputs, parts).into_iter().zip(0..) {
            let part = KeyPart { equality: equality.clone(), index, parts };
            let submit_merge = |run: &mut Self, inputs| run.submit(merge_call(&part, spec, inputs));
            // Even a single output may have equal keys.
            merged.extend(if inputs.len() == 1 {
                Some(submit_merge(self, inputs))
            } else {
                self.tree(inputs, submit_merge)
            });
        }
        merged
    }

    /// Fetches outputs that are merged by encoding, and replaces them if they have equal keys.
    pub(crate) async fn merge_on_client(
        &self,
        outputs: Vec<Future<Buckets>>,
        equality: KeyEquality,
        spec: &MergeSpec,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let fetched: Vec<Arc<Buckets>> = self.cluster().gather(&outputs).await?.into_iter().map(Arc::new).collect();
        let (unified, key_count) = {
            let mut unifier = KeyUnifier::new(equality);
            (unify_keys(&fetched, &mut unifier).map_err(BagError::Items)?, unifier.keys().len())
        };
        let encoding_count: u64 = fetched.iter().flat_map(|buckets| &buckets.0).map(|bucket| bucket.count()).sum();
        if key_count as u64 == encoding_count {
            return Ok(outputs);
        }
        let merged = merge(spec, &unified).map_err(BagError::Items)?;
        let mut replaced = Vec::new();
        for bucket in split_by_key(&merged, &equality, outputs.len() as u32).map_err(BagError::Items)?.0 {
            replaced.push(self.cluster().scatter(Buckets(vec![bucket])).await?);
        }
        Ok(replaced)
    }

    /// As [`submit_join`](BagRun::submit_join), for keys that must be decoded.
    pub(crate) async fn join_equal_keys(
        &mut self,
        (left, left_key): (&BagPlan, &FnRef),
        (right, right_key): (&BagPlan, &FnRef),
        equality: &EqualityRef,
        parts: u32,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let left = self.shuffle(left, left_key, equality, parts).await?;
        let right = self.shuffle(right, right_key, equality, parts).await?;
        let part = |index| KeyPart { equality: equality.clone(), index, parts };
        Ok((0..parts).map(|index| self.submit(join_call(&part(index), left.clone(), right.clone()))).collect())
    }

    /// As [`submit_groupby`](BagRun::submit_groupby), for keys that must be decoded.
    pub(crate) async fn group_equal_keys(
        &mut self,
        input: &BagPlan,
        key: &FnRef,
        equality: &EqualityRef,
        parts: u32,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let outputs = self.shuffle(input, key, equality, parts).await?;
        let part = |index| KeyPart { equality: equality.clone(), index, parts };
        Ok((0..parts).map(|index| self.submit(gather_call(&part(index), outputs.clone()))).collect())
    }

    /// Submits a plan, and splits each of its partitions by the `Hash` of the keys.
    async fn shuffle(
        &mut self,
        plan: &BagPlan,
        key: &FnRef,
        equality: &EqualityRef,
        parts: u32,
    ) -> Result<Vec<Future<Buckets>>, BagError> {
        let end = StageEnd::Partition { key: key.clone(), buckets: 1 };
        let outputs = self.lower(plan, &end, &PartitionSelection::All).await?;
        if parts == 1 {
            return Ok(outputs);
        }
        Ok(outputs.into_iter().map(|output| self.submit(shuffle_call(equality, output, parts))).collect())
    }
}
