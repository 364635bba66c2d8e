//! The sender's pass: compares each field of a message with its default, and turns the findings into rules.

use std::collections::BTreeMap;

use super::omission::{Constant, Omission, ReencodeFn};
use super::{Cursor, DefaultFields, Label, Order, Rule, Target, rewrite};
use crate::field_model::{Event, Message, Node, Unlearnable};

pub(super) fn find_defaults(message: Message<'_>, reencode: ReencodeFn) -> DefaultFields {
    let Ok(mut findings) = Findings::collect(message, reencode) else {
        // The fields that the type itself ignores are unknown, and a receiver of the same type must not refuse them.
        return DefaultFields { rules: vec![unchecked_rule(0)] };
    };
    let defaults = findings.to_rules();
    if findings.needs_confirmation() && !findings.confirm(message, &defaults, reencode) {
        return findings.to_rules();
    }
    defaults
}

/// What one message has, by the ids of the nodes.
#[derive(Default)]
struct Findings {
    /// The fields that can have a default.
    fields: BTreeMap<u32, FieldFinding>,
    transitions: BTreeMap<u32, &'static Node>,
    set_elements: BTreeMap<u32, &'static Node>,
    full_nodes: BTreeMap<u32, &'static Node>,
}

struct FieldFinding {
    node: &'static Node,
    /// `None` if some occurrence of the field does not have its default.
    target: Option<Target>,
}

impl FieldFinding {
    /// The constant that all occurrences of the field equal.
    fn matched_constant(&self) -> Option<&'static Constant> {
        match self.node.omission.get() {
            Some(Omission::Constant(constant)) if self.target.is_some() => Some(constant),
            _ => None,
        }
    }
}

impl Findings {
    fn collect(message: Message<'_>, reencode: ReencodeFn) -> Result<Findings, Unlearnable> {
        let mut findings = Findings::default();
        message.walk(Cursor::EMPTY, &mut |event| {
            match event {
                Event::Field { node, offset, value, .. } => {
                    let learn = |witness| Omission::learn(witness, node.role, reencode);
                    findings.add_field(node, message.learn_once(&node.omission, offset, learn)?, value);
                }
                Event::Transition(node) => _ = findings.transitions.insert(node.id, node),
                Event::SetElements(node) => _ = findings.set_elements.insert(node.id, node),
                Event::Full(node) => _ = findings.full_nodes.insert(node.id, node),
            }
            Ok(())
        })?;
        Ok(findings)
    }

    fn add_field(&mut self, node: &'static Node, omission: &Omission, value: &[u8]) {
        let target = match omission {
            Omission::Never => return,
            Omission::Always => Some(Target::Default),
            Omission::Unknown => Some(Target::Unchecked),
            Omission::Constant(constant) => constant.matches(value).then_some(Target::Default),
        };
        let finding = self.fields.entry(node.id).or_insert(FieldFinding { node, target });
        finding.target = finding.target.and(target);
    }

    fn needs_confirmation(&self) -> bool {
        self.fields.values().filter_map(FieldFinding::matched_constant).any(Constant::needs_confirmation)
    }

    /// Decodes the message without its default fields, and withdraws each that does not come back with the same value.
    /// Returns whether all came back.
    fn confirm(&mut self, message: Message<'_>, defaults: &DefaultFields, reencode: ReencodeFn) -> bool {
        let shortened = rewrite(message.bytes, defaults.cursor(), Order::Kept).ok();
        let copy = shortened.and_then(|shortened| reencode(&shortened));
        if copy.as_deref() == Some(message.bytes) {
            self.fields.values().filter_map(FieldFinding::matched_constant).for_each(Constant::confirm);
            return true;
        }
        // The copy may differ only in the order of hash tables, or in ignored fields.
        let copied = copy.and_then(|copy| Findings::collect(message.with_bytes(&copy), reencode).ok());
        let copied = copied.unwrap_or_default();
        let mut is_confirmed = true;
        for (id, finding) in &mut self.fields {
            let Some(constant) = finding.matched_constant() else { continue };
            match copied.fields.get(id) {
                Some(FieldFinding { target: Some(_), .. }) => {
                    constant.confirm();
                    continue;
                }
                Some(_) => constant.refute(),
                None => constant.doubt(),
            }
            finding.target = None;
            is_confirmed = false;
        }
        is_confirmed
    }

    fn to_rules(&self) -> DefaultFields {
        let mut rules = Vec::new();
        for finding in self.fields.values().filter(|finding| finding.target.is_some()) {
            self.add_path(finding.node, &mut rules);
        }
        for node in self.set_elements.values() {
            self.add_path(node, &mut rules);
        }
        for node in self.full_nodes.values() {
            self.add_path(node, &mut rules);
            rules.push(unchecked_rule(node.id));
        }
        if !rules.is_empty() {
            // Without these, a reader would apply rules to the fields of another variant, or miss those of a recursion.
            for node in self.transitions.values() {
                self.add_path(node, &mut rules);
            }
            rules.sort_unstable();
            rules.dedup();
        }
        DefaultFields { rules }
    }

    /// Adds the rules that lead from the root to a node, unless the node is within a field that has a rule as a whole.
    fn add_path(&self, mut node: &'static Node, rules: &mut Vec<Rule>) {
        if node.ancestors().any(|ancestor| self.field_target(ancestor).is_some()) {
            return;
        }
        while let Some(parent) = node.parent {
            let target = self.field_target(node).unwrap_or(Target::State(node.resolve().id));
            rules.push(Rule { state: parent.id, label: node.label.clone(), target });
            node = parent;
        }
    }

    fn field_target(&self, node: &Node) -> Option<Target> {
        self.fields.get(&node.id)?.target
    }
}

fn unchecked_rule(state: u32) -> Rule {
    Rule { state, label: Label::Other, target: Target::Unchecked }
}
