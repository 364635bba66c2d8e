//! Diagnoses variables that a `task!` closure uses but omits from its capture list.
//!
//! The compiler's own error refers to constants, which is confusing. A macro cannot resolve names, so a name counts as
//! a variable only if it starts with a lowercase letter, nothing in the closure may bind it, and it appears where a
//! function makes no sense. All other cases are left to the compiler.

use std::collections::BTreeSet;

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::ToTokens;
use syn::parse::Parser;
use syn::punctuated::Punctuated;
use syn::spanned::Spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{
    Error, Expr, ExprBinary, ExprClosure, ExprField, ExprIndex, ExprLit, ExprMethodCall, ExprPath, ExprRange,
    ExprUnary, Item, Lit, Macro, PatIdent, Token,
};

/// Formatting macros. Their arguments are expressions, and the first string literal may capture names.
const FORMAT_MACROS: [&str; 9] =
    ["eprint", "eprintln", "format", "format_args", "panic", "print", "println", "write", "writeln"];

/// Methods whose receiver is a string or collection. Other methods may be trait methods on a function.
const VALUE_METHODS: [&str; 9] =
    ["as_str", "binary_search", "contains", "contains_key", "ends_with", "is_empty", "iter", "len", "starts_with"];

/// Fails for the first unlisted variable, with a hint on how to list it. `captures` are the names of the captures.
pub(crate) fn check<'a>(
    closure: &ExprClosure,
    captures: impl Iterator<Item = &'a proc_macro2::Ident>,
) -> syn::Result<()> {
    let mut bound = BoundNames(captures.map(ToString::to_string).collect());
    // Nothing is mutated. `VisitMut` is used because other dependencies already enable that feature of `syn`.
    let mut closure = closure.clone();
    bound.visit_expr_closure_mut(&mut closure);
    let mut unlisted = UnlistedVariables { bound: bound.0, found: None };
    unlisted.visit_expr_closure_mut(&mut closure);
    let Some((name, span)) = unlisted.found else { return Ok(()) };
    let help = if name == "self" {
        "`self` is not sent to the workers with the closure: list the fields that it needs before the closure, with \
         their types, as in task!([limit: u64 = self.limit] |n: u64| n < limit)"
            .to_owned()
    } else {
        format!(
            "the variable `{name}` is not sent to the workers with the closure: list it before the closure, with its \
             type, as in task!([{name}: u64] |..| ..); if it is a constant in lower case, write its path, \
             `self::{name}`"
        )
    };
    Err(Error::new(span, help))
}

/// All names that something in the closure may bind.
struct BoundNames(BTreeSet<String>);

impl BoundNames {
    fn bind_all(&mut self, tokens: TokenStream) {
        for token in tokens {
            match token {
                TokenTree::Group(group) => self.bind_all(group.stream()),
                TokenTree::Ident(name) => {
                    self.0.insert(name.to_string());
                }
                _ => {}
            }
        }
    }
}

impl VisitMut for BoundNames {
    fn visit_pat_ident_mut(&mut self, pattern: &mut PatIdent) {
        self.0.insert(pattern.ident.to_string());
        visit_mut::visit_pat_ident_mut(self, pattern);
    }

    fn visit_item_mut(&mut self, item: &mut Item) {
        self.bind_all(item.to_token_stream());
    }

    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        if let Expr::Verbatim(tokens) = expression {
            self.bind_all(tokens.clone());
        }
        visit_mut::visit_expr_mut(self, expression);
    }

    /// An unknown macro may bind any name that it is given.
    fn visit_macro_mut(&mut self, call: &mut Macro) {
        match format_arguments(call) {
            Some(mut arguments) => arguments.iter_mut().for_each(|argument| match argument {
                // A named argument, such as `width = 3`.
                Expr::Assign(named) => {
                    self.bind_all(named.left.to_token_stream());
                    self.visit_expr_mut(&mut named.right);
                }
                other => self.visit_expr_mut(other),
            }),
            None => self.bind_all(call.tokens.clone()),
        }
    }
}

/// Looks for the first unlisted variable.
struct UnlistedVariables {
    bound: BTreeSet<String>,
    found: Option<(String, Span)>,
}

impl UnlistedVariables {
    fn name(&mut self, name: String, span: Span) {
        let is_variable = name.starts_with(|first: char| first == '_' || first.is_lowercase());
        if is_variable && !self.bound.contains(&name) {
            self.found.get_or_insert((name, span));
        }
    }

    /// Checks an expression in a position where a function makes no sense.
    fn check_operand(&mut self, expression: &Expr) {
        match expression {
            Expr::Paren(inner) => self.check_operand(&inner.expr),
            Expr::Group(inner) => self.check_operand(&inner.expr),
            Expr::Reference(inner) => self.check_operand(&inner.expr),
            Expr::Path(path) if path.qself.is_none() => {
                if let Some(name) = path.path.get_ident() {
                    self.name(name.to_string(), name.span());
                }
            }
            _ => {}
        }
    }
}

impl VisitMut for UnlistedVariables {
    fn visit_expr_path_mut(&mut self, path: &mut ExprPath) {
        if path.path.is_ident("self") {
            self.name("self".to_owned(), path.span());
        }
    }

    fn visit_expr_binary_mut(&mut self, binary: &mut ExprBinary) {
        self.check_operand(&binary.left);
        self.check_operand(&binary.right);
        visit_mut::visit_expr_binary_mut(self, binary);
    }

    fn visit_expr_unary_mut(&mut self, unary: &mut ExprUnary) {
        self.check_operand(&unary.expr);
        visit_mut::visit_expr_unary_mut(self, unary);
    }

    fn visit_expr_field_mut(&mut self, field: &mut ExprField) {
        self.check_operand(&field.base);
        visit_mut::visit_expr_field_mut(self, field);
    }

    fn visit_expr_index_mut(&mut self, index: &mut ExprIndex) {
        self.check_operand(&index.expr);
        self.check_operand(&index.index);
        visit_mut::visit_expr_index_mut(self, index);
    }

    fn visit_expr_range_mut(&mut self, range: &mut ExprRange) {
        range.start.iter().chain(&range.end).for_each(|end| self.check_operand(end));
        visit_mut::visit_expr_range_mut(self, range);
    }

    fn visit_expr_method_call_mut(&mut self, call: &mut ExprMethodCall) {
        if VALUE_METHODS.iter().any(|method| call.method == method) {
            self.check_operand(&call.receiver);
            // An argument by value may be a function, such as the one that selects characters for `str::contains`.
            call.args
                .iter()
                .filter(|argument| matches!(argument, Expr::Reference(_)))
                .for_each(|argument| self.check_operand(argument));
        }
        visit_mut::visit_expr_method_call_mut(self, call);
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}

    fn visit_macro_mut(&mut self, call: &mut Macro) {
        let mut has_format = false;
        for mut argument in format_arguments(call).into_iter().flatten() {
            match &mut argument {
                Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) if !std::mem::replace(&mut has_format, true) => {
                    format_string_names(&text.value()).into_iter().for_each(|name| self.name(name, text.span()));
                }
                Expr::Assign(named) => {
                    self.check_operand(&named.right);
                    self.visit_expr_mut(&mut named.right);
                }
                other => {
                    self.check_operand(other);
                    self.visit_expr_mut(other);
                }
            }
        }
    }
}

/// The arguments of a macro that formats text.
fn format_arguments(call: &Macro) -> Option<Punctuated<Expr, Token![,]>> {
    let name = &call.path.segments.last()?.ident;
    if !FORMAT_MACROS.iter().any(|formatting| name == formatting) {
        return None;
    }
    let arguments = Punctuated::<Expr, Token![,]>::parse_terminated;
    arguments.parse2(call.tokens.clone()).ok()
}

/// The names in the braces of a format string.
fn format_string_names(text: &str) -> Vec<String> {
    let text = text.replace("{{", "");
    let names = text.split('{').skip(1).map(|segment| {
        let end = segment.find(|char: char| char != '_' && !char.is_alphanumeric()).unwrap_or(segment.len());
        segment[..end].to_owned()
    });
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diagnose(closure: &str) -> Option<String> {
        let closure: ExprClosure = syn::parse_str(closure).unwrap();
        check(&closure, [quote::format_ident!("listed")].iter()).err().map(|error| error.to_string())
    }

    #[test]
    fn a_variable_that_is_not_listed_is_named() {
        for closure in [
            "|n: &i64| *n > min",
            "|n: i64| (min) * n",
            "|n: i64| min.limits.iter().any(|limit| n < *limit)",
            "|n: usize| min[n]",
            "|line: &str| line.contains(&min)",
            "|line: &str| min.contains(line)",
            r#"|line: &str| format!("{min}: {line}")"#,
            r#"|line: &str| format!("{}: {line}", min)"#,
            r#"|line: &str| { let text = format!("{line:>5} {a}", a = min); text }"#,
            "|n: usize| (0..min).sum::<usize>() + n",
        ] {
            let error = diagnose(closure).unwrap_or_else(|| panic!("nothing is found in {closure}"));
            assert!(error.starts_with("the variable `min` is not sent to the workers"), "{error}");
            assert!(error.contains("task!([min: u64] |..| ..)"), "{error}");
        }
        assert!(diagnose("|n: u64| n < self.limit").unwrap().contains("[limit: u64 = self.limit]"));
    }

    #[test]
    fn possible_non_variables_are_left_to_the_compiler() {
        for closure in [
            "|n: i64| n > listed && n < MAX && n != limits::least",
            "|line: &str| line.split(is_space).map(parse).filter(&is_wanted).count()",
            "|line: &str| word.parse_next(line)",
            "|n: i64| { let half = n / 2; half * half }",
            "|pair: (i64, i64)| { let (a, b) = pair; a + b }",
            "|point: Point| { let Point { x, y: other } = point; x + other }",
            "|item: Option<u8>| match item { Some(value) if value > 3 => value + 1, _ => 0 }",
            "|n: u64| { define!(twice, n); twice + 1 }",
            "|n: u64| { const small: u64 = 3; fn double(of: u64) -> u64 { of * 2 } double(n) + small }",
            r#"|n: u64| format!("{{no}} {n:>width$} {a}", a = n, width = 3)"#,
            r#"|n: u64| format!("{}{n}{}", "{sum: ", "}")"#,
            "|items: Vec<u64>| items.iter().map(|item| item + 1).sum::<u64>()",
        ] {
            assert_eq!(diagnose(closure), None, "{closure}");
        }
    }
}
