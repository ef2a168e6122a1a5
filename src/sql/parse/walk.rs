//! AST traversal through trait objects. sqlparser's generic traversal is large, and would be
//! compiled again for each visitor and break type.

use sqlparser::ast::{self, Visit, VisitMut, Visitor, VisitorMut};
use std::ops::ControlFlow;

/// Visits each node of a tree.
pub fn walk<B>(tree: &impl Visit, visitor: &mut dyn Visitor<Break = B>) -> ControlFlow<B> {
    let mut ending = BreakRecorder { visitor, result: None };
    let _ = tree.visit(&mut DynVisitor::<dyn Visitor<Break = ()>>(&mut ending));
    ending.result.map_or(ControlFlow::Continue(()), ControlFlow::Break)
}

/// The same for a visitor that changes the nodes.
pub fn walk_mut<B>(
    tree: &mut impl VisitMut,
    visitor: &mut dyn VisitorMut<Break = B>,
) -> ControlFlow<B> {
    let mut ending = BreakRecorder { visitor, result: None };
    let _ = tree.visit(&mut DynVisitor::<dyn VisitorMut<Break = ()>>(&mut ending));
    ending.result.map_or(ControlFlow::Continue(()), ControlFlow::Break)
}

/// Whether a tree has a subquery.
pub(crate) fn has_query(tree: &impl Visit) -> bool {
    struct Queries;
    impl Visitor for Queries {
        type Break = ();
        fn pre_visit_query(&mut self, _: &ast::Query) -> ControlFlow<()> {
            ControlFlow::Break(())
        }
    }
    walk(tree, &mut Queries).is_break()
}

struct DynVisitor<'v, V: ?Sized>(&'v mut V);

/// Stores a visitor's break value.
struct BreakRecorder<'v, V: ?Sized, B> {
    visitor: &'v mut V,
    result: Option<B>,
}

impl<V: ?Sized, B> BreakRecorder<'_, V, B> {
    fn keep(&mut self, flow: ControlFlow<B>) -> ControlFlow<()> {
        flow.map_break(|result| self.result = Some(result))
    }
}

macro_rules! visitors {
    ($trait:ident: $($event:ident: $node:ty),*) => {
        impl $trait for DynVisitor<'_, dyn $trait<Break = ()> + '_> {
            type Break = ();
            $(fn $event(&mut self, node: $node) -> ControlFlow<()> {
                self.0.$event(node)
            })*
        }

        impl<B> $trait for BreakRecorder<'_, dyn $trait<Break = B> + '_, B> {
            type Break = ();
            $(fn $event(&mut self, node: $node) -> ControlFlow<()> {
                let flow = self.visitor.$event(node);
                self.keep(flow)
            })*
        }
    };
}

visitors! {
    Visitor:
    pre_visit_query: &ast::Query, post_visit_query: &ast::Query, pre_visit_select: &ast::Select, post_visit_select: &ast::Select,
    pre_visit_relation: &ast::ObjectName, post_visit_relation: &ast::ObjectName,
    pre_visit_table_factor: &ast::TableFactor, post_visit_table_factor: &ast::TableFactor,
    pre_visit_expr: &ast::Expr, post_visit_expr: &ast::Expr, pre_visit_statement: &ast::Statement, post_visit_statement: &ast::Statement,
    pre_visit_value: &ast::ValueWithSpan, post_visit_value: &ast::ValueWithSpan
}

visitors! {
    VisitorMut:
    pre_visit_query: &mut ast::Query, post_visit_query: &mut ast::Query, pre_visit_select: &mut ast::Select, post_visit_select: &mut ast::Select,
    pre_visit_relation: &mut ast::ObjectName, post_visit_relation: &mut ast::ObjectName,
    pre_visit_table_factor: &mut ast::TableFactor, post_visit_table_factor: &mut ast::TableFactor,
    pre_visit_expr: &mut ast::Expr, post_visit_expr: &mut ast::Expr,
    pre_visit_statement: &mut ast::Statement, post_visit_statement: &mut ast::Statement,
    pre_visit_value: &mut ast::ValueWithSpan, post_visit_value: &mut ast::ValueWithSpan
}
