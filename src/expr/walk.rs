//! Traversal of expressions and plans. DataFusion's generic traversals would be monomorphized for
//! every closure. Each node is a cancellation point.

use crate::cancellation;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeContainer, TreeNodeRecursion};
use datafusion::logical_expr::{Expr, LogicalPlan};

type RewriteResult<T> = Result<Transformed<T>>;

/// Methods of `TreeNode`, compiled once for all closures.
pub trait WalkTree: TreeNode {
    /// Replaces nodes, children first: `transform_up`.
    fn map_up(self, mut f: impl FnMut(Self) -> RewriteResult<Self>) -> RewriteResult<Self> {
        let f: &mut dyn FnMut(Self) -> RewriteResult<Self> = &mut |node| {
            cancellation::point();
            f(node)
        };
        self.transform_up(f)
    }

    /// Visits each node, parents first: `apply`.
    fn for_each<'n>(
        &'n self,
        mut f: impl FnMut(&'n Self) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        let f: &mut dyn FnMut(&'n Self) -> Result<TreeNodeRecursion> = &mut |node| {
            cancellation::point();
            f(node)
        };
        self.apply(f)
    }

    /// Whether any node matches.
    fn has(&self, mut is_meant: impl FnMut(&Self) -> bool) -> bool {
        let mut found = false;
        let look = self.for_each(|node| {
            found = is_meant(node);
            Ok(if found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        });
        // The closure cannot fail.
        look.is_ok() && found
    }
}

impl<T: TreeNode> WalkTree for T {}

/// Traversals specific to plans.
pub trait WalkPlan: Sized {
    /// Replaces plans, children and plans of subqueries first: `transform_up_with_subqueries`.
    fn map_all_up(self, f: impl FnMut(Self) -> RewriteResult<Self>) -> RewriteResult<Self>;

    /// Replaces the expressions of this node and keeps its schema, which `map_expressions` would
    /// derive again for a projection.
    fn map_own(self, f: impl FnMut(Expr) -> RewriteResult<Expr>) -> RewriteResult<Self>;
}

impl WalkPlan for LogicalPlan {
    fn map_all_up(self, mut f: impl FnMut(Self) -> RewriteResult<Self>) -> RewriteResult<Self> {
        let f: &mut dyn FnMut(Self) -> RewriteResult<Self> = &mut |node| {
            cancellation::point();
            f(node)
        };
        self.transform_up_with_subqueries(f)
    }

    fn map_own(self, mut f: impl FnMut(Expr) -> RewriteResult<Expr>) -> RewriteResult<Self> {
        let f: &mut dyn FnMut(Expr) -> RewriteResult<Expr> = &mut |node| {
            cancellation::point();
            f(node)
        };
        let LogicalPlan::Projection(mut projection) = self else { return self.map_expressions(f) };
        Ok(std::mem::take(&mut projection.expr).map_elements(f)?.update_data(|expr| {
            projection.expr = expr;
            LogicalPlan::Projection(projection)
        }))
    }
}
