//! Estimates the cost of calls and the size of their results.

use super::{Estimator, Parts, Place, Range, Step, declared_size};
use crate::ast::{Expr, ExprId, ExprKind, SORT_BY};
use crate::cost::{AUTHZ_CHECK_COST, COMPARISON_COST, NEW_LIST_COST, REGEX_COST, TRAVERSAL_COST};
use crate::types::Type;
use crate::value::Value;

/// The assumed length of a named format's pattern, and the maximum length of its name.
const FORMAT_PATTERN: f64 = 128.0;
const FORMAT_NAME: u64 = 64;

/// A call's own cost, excluding its arguments, and the size of its result if known.
struct CallEstimate {
    cost: Range,
    size: Option<Range>,
}

impl From<Range> for CallEstimate {
    fn from(cost: Range) -> Self {
        CallEstimate { cost, size: None }
    }
}

fn sized(cost: Range, size: Range) -> CallEstimate {
    CallEstimate { cost, size: Some(size) }
}

impl<'a> Estimator<'a> {
    pub(super) fn call(
        &mut self,
        expr: &'a Expr,
        function: &str,
        target: Option<&'a Expr>,
        args: &'a [Expr],
    ) -> Range {
        let costs: Vec<Range> = target.into_iter().chain(args).map(|e| self.cost(e)).collect();
        match (function, costs.as_slice()) {
            ("_&&_" | "_||_", [left, right]) => {
                return Range { min: left.min, max: left.add(*right).max };
            }
            ("_?_:_", [condition, then, otherwise]) => {
                self.choice(expr.id, &args[1], &args[2]);
                return condition.add(then.union(*otherwise));
            }
            ("dyn", [_]) => self.copy_sizes(expr.id, &args[0]),
            _ => {}
        }
        let operands: Vec<&Expr> = target.into_iter().chain(args).collect();
        let own = self.overloads(expr, function, &operands);
        costs.into_iter().fold(own, Range::add)
    }

    /// Records the size of a conditional's result: the union of both branches.
    fn choice(&mut self, id: ExprId, then: &Expr, otherwise: &Expr) {
        self.sizes.insert(id, self.size_or_any(then).union(self.size_or_any(otherwise)));
        self.join_parts(id, then, otherwise);
    }

    fn join_parts(&mut self, id: ExprId, a: &Expr, b: &Expr) {
        let parts = self.parts(a).zip(self.parts(b)).map(|(a, b)| Parts::union(a, b));
        self.parts.extend(parts.map(|parts| (id, parts)));
    }

    /// The call's own cost, over all its candidate overloads.
    fn overloads(&mut self, expr: &Expr, function: &str, operands: &[&Expr]) -> Range {
        let program = self.program;
        let overloads = program.checked.overloads.get(&expr.id).map_or(&[][..], Vec::as_slice);
        let mut cost = None;
        let mut size = None;
        for overload in overloads {
            let CallEstimate { cost: this, size: given } = self
                .library(function, overload, operands)
                .unwrap_or_else(|| self.language(overload, operands));
            cost = Some(cost.map_or(this, |cost: Range| cost.union(this)));
            size = either(size, given);
            match (*overload, operands) {
                ("index_list" | "index_map", [whole, _]) => {
                    size = self.parts(whole).map(|parts| parts.value);
                    self.places.insert(expr.id, self.part(self.place(whole), Step::Element));
                }
                ("add_string" | "add_bytes" | "add_list", [a, b]) => self.join_parts(expr.id, a, b),
                _ => {}
            }
            size = size.or_else(|| self.size(expr));
        }
        self.sizes.extend(size.map(|size| (expr.id, size)));
        cost.unwrap_or(Range::ZERO)
    }

    fn operand(&self, operands: &[&Expr], index: usize) -> Range {
        operands.get(index).map_or(Range::ANY, |expr| self.size_or_any(expr))
    }

    /// Estimates the functions for which Kubernetes defines its own costs.
    fn library(&self, function: &str, overload: &str, operands: &[&Expr]) -> Option<CallEstimate> {
        let size = |index| self.operand(operands, index);
        let read = |index| size(index).scaled(TRAVERSAL_COST);
        Some(match function {
            "check" => Range::exact(AUTHZ_CHECK_COST).into(),
            "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" => {
                self.search(operands.first()?).into()
            }
            "url" | "jsonpatch.escapeKey" | "lowerAscii" | "upperAscii" | "substring" | "trim" => {
                sized(read(0), size(0))
            }
            "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver" => {
                read(0).into()
            }
            "ip" if overload != "cidr_ip" => read(0).into(),
            "ip.isCanonical" => size(0).scaled(2.0 * TRAVERSAL_COST).into(),
            "containsIP" | "containsCIDR" => network(overload, read(1)).into(),
            "replace" => {
                sized(size(0).scaled(2.0 * TRAVERSAL_COST), replaced(size(0), size(1), size(2)))
            }
            "split" => {
                let limit = operands.get(2).and_then(|limit| int_literal(limit));
                // A negative limit means no limit.
                let most = limit.map(|limit| u64::try_from(limit).unwrap_or(u64::MAX));
                sized(
                    size(0).scaled(2.0 * TRAVERSAL_COST),
                    Range::up_to(most.unwrap_or(size(0).max)),
                )
            }
            "join" => {
                let joined = self.joined(operands.first()?, operands.get(1));
                sized(joined.scaled(TRAVERSAL_COST), joined)
            }
            "find" | "findAll" => sized(pattern(size(0), size(1)), Range::up_to(size(0).max)),
            "validate" => read(1).scaled(FORMAT_PATTERN * REGEX_COST).into(),
            "fieldSelector" | "labelSelector" => selector(size(1)).into(),
            "sets.contains" | "sets.intersects" => size(0).times(size(1)).add(Range::ONE).into(),
            "sets.equivalent" => size(0).times(size(1)).scaled(2.0).add(Range::ONE).into(),
            "_==_" => self.opaque_equality(operands)?.into(),
            _ => return self.new_list(function, overload, operands),
        })
    }

    /// Estimates the functions that create a list.
    fn new_list(&self, function: &str, overload: &str, operands: &[&Expr]) -> Option<CallEstimate> {
        let size = self.operand(operands, 0);
        let written = |index: usize| {
            let number = operands.get(index).map(|number| int_literal(number));
            number.map(|number| number.map(|n| u64::try_from(n).unwrap_or(0)))
        };
        let text = overload.contains("_string_") || overload.contains("_bytes_");
        let comparison = if text { COMPARISON_COST + TRAVERSAL_COST } else { COMPARISON_COST };
        let (each, size) = match function {
            "reverse" => (1.0, size),
            "slice" => {
                let start = written(1)?.unwrap_or(0);
                let end = written(2)?.unwrap_or(size.max);
                (1.0, Range::exact(end.saturating_sub(start)))
            }
            "lists.range" => (1.0, Range::exact(written(0)?.unwrap_or(u64::MAX))),
            "flatten" => (written(1).map_or(1, |depth| depth.unwrap_or(u64::MAX)) as f64, size),
            "distinct" => (COMPARISON_COST, size.times(size)),
            "sort" => (comparison, size.times(size)),
            SORT_BY => {
                let keys = self.operand(operands, 1);
                (comparison, keys.times(keys))
            }
            _ => return None,
        };
        Some(sized(size.scaled(each).add(Range::exact(NEW_LIST_COST)), size))
    }

    /// Estimates CEL's standard functions.
    fn language(&self, overload: &str, operands: &[&Expr]) -> CallEstimate {
        let size = |index| self.operand(operands, index);
        let read = |index| size(index).scaled(TRAVERSAL_COST);
        match overload {
            "string_format" => read(0).into(),
            "string_to_bytes" => {
                sized(read(0), Range { min: size(0).min, max: size(0).max.saturating_mul(4) })
            }
            "bytes_to_string" => sized(read(0), Range { min: size(0).min / 4, max: size(0).max }),
            "strings_quote" => {
                sized(read(0), size(0).times(Range { min: 1, max: 2 }).add(Range::exact(2)))
            }
            "starts_with_string" | "ends_with_string" => read(1).into(),
            "in_list" => size(1).into(),
            "matches_string" => pattern(size(0), size(1)).into(),
            "contains_string" => read(0).times(read(1)).into(),
            "add_string" | "add_bytes" => {
                let both = size(0).add(size(1));
                sized(both.scaled(TRAVERSAL_COST), both)
            }
            "add_list" => sized(Range::ONE, size(0).add(size(1))),
            "equals"
            | "not_equals"
            | "less_string"
            | "less_bytes"
            | "less_equals_string"
            | "less_equals_bytes"
            | "greater_string"
            | "greater_bytes"
            | "greater_equals_string"
            | "greater_equals_bytes" => compared(size(0), size(1)).into(),
            _ => Range::ONE.into(),
        }
    }

    /// The cost of one traversal of a list or string.
    fn search(&self, within: &Expr) -> Range {
        let Type::List(item) = self.ty(within) else {
            return self.size_or_any(within).scaled(TRAVERSAL_COST);
        };
        let each = match **item {
            Type::String | Type::Bytes => self.item_size(within).scaled(TRAVERSAL_COST),
            _ => Range::ZERO,
        };
        self.size_or_any(within).times(each.add(Range::ONE))
    }

    /// The declared size of a list's items. Item sizes of lists that the expression constructs are ignored.
    fn item_size(&self, list: &Expr) -> Range {
        let declared = match self.place(list) {
            Place::Constructed => None,
            place => declared_size(self.part(place, Step::Element)),
        };
        declared.unwrap_or(Range::ANY)
    }

    fn joined(&self, list: &Expr, separator: Option<&&Expr>) -> Range {
        let count = self.size_or_any(list);
        let items = match self.ty(list) {
            Type::List(_) => count.times(self.item_size(list)),
            _ => Range::ZERO,
        };
        let gaps = Range { min: count.min.saturating_sub(1), max: count.max.saturating_sub(1) };
        let between = separator.map_or(Range::ZERO, |by| self.size_or_any(by).times(gaps));
        items.add(between)
    }

    /// The cost of `==` on two values of the same Kubernetes library type. There is no special rule for `!=`.
    fn opaque_equality(&self, operands: &[&Expr]) -> Option<Range> {
        let [a, b] = operands else { return None };
        let ty = self.ty(a);
        let Type::Opaque(name, _) = ty else { return None };
        match &**name {
            _ if ty != self.ty(b) => None,
            "kubernetes.NamedFormat" => {
                Some(Range { min: 1, max: FORMAT_NAME }.scaled(TRAVERSAL_COST))
            }
            "kubernetes.URL" => {
                let max = self.size(b).map_or(1, |size| size.max);
                Some(Range { min: 1, max }.scaled(TRAVERSAL_COST))
            }
            name if name.starts_with("kubernetes.") || name.starts_with("net.") => Some(Range::ONE),
            _ => None,
        }
    }
}

fn either(a: Option<Range>, b: Option<Range>) -> Option<Range> {
    a.zip(b).map(|(a, b)| a.union(b)).or(a).or(b)
}

/// The value of an integer literal.
fn int_literal(expr: &Expr) -> Option<i64> {
    match &expr.kind {
        ExprKind::Literal(Value::Int(number)) => Some(*number),
        _ => None,
    }
}

fn pattern(text: Range, pattern: Range) -> Range {
    text.add(Range::ONE).scaled(TRAVERSAL_COST).times(pattern.scaled(REGEX_COST))
}

fn compared(a: Range, b: Range) -> Range {
    let max = a.max.min(b.max);
    Range { min: u64::from(max > 0), max }.scaled(TRAVERSAL_COST)
}

/// The cost of `containsIP` or `containsCIDR`, including parsing a string argument.
fn network(overload: &str, reading: Range) -> Range {
    let address = Range { min: 4, max: 16 };
    let mut cost = address.add(address).scaled(TRAVERSAL_COST);
    if overload.starts_with("cidr_contains_cidr") {
        cost = cost.add(address.scaled(TRAVERSAL_COST)).add(Range::ONE);
    }
    if overload.ends_with("_string") { cost.add(reading) } else { cost }
}

/// The cost of parsing a selector. A requirement takes at least two characters.
fn selector(text: Range) -> Range {
    let requirements = text.scaled(0.5).scaled(50.0);
    Range::exact(10).add(text.scaled(TRAVERSAL_COST)).add(requirements)
}

/// The size of the result of `replace`.
fn replaced(text: Range, old: Range, new: Range) -> Range {
    let (most, kept) = if old.min == 0 {
        (text.max.saturating_add(1), text.max)
    } else if new.max <= old.min {
        (0, text.max)
    } else {
        (text.max.div_ceil(old.min), 0)
    };
    let (least, kept_least) = if old.max == 0 {
        (text.min.saturating_add(1), text.min)
    } else if old.max <= new.min {
        (0, text.min)
    } else {
        (text.min.div_ceil(old.max), 0)
    };
    Range {
        min: least.saturating_mul(new.min).saturating_add(kept_least),
        max: most.saturating_mul(new.max).saturating_add(kept),
    }
}
