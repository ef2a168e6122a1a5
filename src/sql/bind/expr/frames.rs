//! Window specifications: named windows, partitions, orders and frames.

use super::coercion::folded as constant_folded;
use super::{TypedExpr, equality_key, sort_key};
use crate::bind::names::folded;
use crate::bind::query::time_windows::session_bound;
use crate::bind::query::{QueryBinder, refuse};
use crate::parse::token_rewrites;
use arrow::datatypes::DataType;
use datafusion::logical_expr::{
    Expr, SortExpr, WindowFrame, WindowFrameBound, WindowFrameUnits, lit,
};
use datafusion::scalar::ScalarValue;
use eddyline_expr::functions::types::ArgType;
use eddyline_expr::pg_types::{self, TIMESTAMP};
use eddyline_types::numeric::NumberType;
use eddyline_types::sql_types::is_text;
use eddyline_types::{Error, Result, SqlState};
use sqlparser::ast::{self, NamedWindowDefinition, NamedWindowExpr, WindowSpec, WindowType};

#[derive(Clone)]
pub(super) enum FrameBound {
    Unbounded,
    Current,
    Preceding(TypedExpr),
    Following(TypedExpr),
}

impl FrameBound {
    pub fn offset(&self) -> Option<&TypedExpr> {
        match self {
            FrameBound::Preceding(offset) | FrameBound::Following(offset) => Some(offset),
            FrameBound::Unbounded | FrameBound::Current => None,
        }
    }
}

#[derive(Clone)]
pub(super) struct BoundWindow {
    pub partition: Vec<Expr>,
    /// Each sort key with the value that it stands for.
    pub order: Vec<(SortExpr, TypedExpr)>,
    pub units: WindowFrameUnits,
    pub bounds: [FrameBound; 2],
    /// The last word of the EXCLUDE clause.
    pub exclude: String,
    /// SESSION WITH GAP: the call that tells the sessions of a partition apart, and its type.
    pub session: Option<(Expr, DataType)>,
}

fn windowing_error(message: impl Into<String>) -> Error {
    Error::user(SqlState("42P20"), message)
}

/// The window that a specification extends, and its exclusion, which the parser has appended to
/// that name.
fn base_and_exclusion(spec: &WindowSpec) -> (String, String) {
    let name = spec.window_name.as_ref().map(folded).unwrap_or_default();
    let (base, exclude) = name.split_once(token_rewrites::EXCLUDE).unwrap_or((&name, "others"));
    (base.to_owned(), exclude.to_owned())
}

/// The ORDER BY of a specification, and the gap of its sessions, which the parser has appended to
/// that.
fn order_and_gap(spec: &WindowSpec) -> (&[ast::OrderByExpr], Option<&ast::Expr>) {
    match spec.order_by.split_last() {
        Some((ast::OrderByExpr { expr: ast::Expr::BinaryOp { left, right, .. }, .. }, order))
            if matches!(left.as_ref(), ast::Expr::Identifier(name) if name.value == token_rewrites::SESSION_GAP) =>
        {
            (order, Some(right))
        }
        _ => (&spec.order_by, None),
    }
}

impl BoundWindow {
    pub fn has_range_offset(&self) -> bool {
        self.units == WindowFrameUnits::Range
            && self.bounds.iter().any(|bound| bound.offset().is_some())
    }

    /// The frame for DataFusion, if it can evaluate it. Its date arithmetic is in UTC.
    pub fn native_frame(&self, is_utc: bool) -> Option<WindowFrame> {
        let key = self.order.first().map(|(_, value)| &value.ty);
        let units = match (self.units, key) {
            _ if self.exclude != "others" => return None,
            (WindowFrameUnits::Range, None) => return Some(WindowFrame::new(None)),
            (WindowFrameUnits::Range, Some(DataType::Timestamp(_, zone)))
                if zone.is_none() || is_utc =>
            {
                self.units
            }
            (WindowFrameUnits::Range, Some(DataType::Int64 | DataType::Float64)) => self.units,
            (WindowFrameUnits::Range, Some(ty)) if !self.has_range_offset() => {
                if ty.is_numeric() || is_text(ty) { self.units } else { WindowFrameUnits::Groups }
            }
            (WindowFrameUnits::Range, Some(_)) => return None,
            (units, _) => units,
        };
        // DataFusion adds offsets without checking for overflow.
        let literal = |offset: &TypedExpr| match offset.integer() {
            Some(count) if count >= 1 << 48 => None,
            Some(count) if units != WindowFrameUnits::Range => {
                Some(ScalarValue::from(count.unsigned_abs()))
            }
            _ => offset
                .expr
                .as_literal()
                .filter(|value| **value != ScalarValue::from(f64::INFINITY))
                .cloned(),
        };
        let bound = |bound: &FrameBound, unbounded: fn(ScalarValue) -> WindowFrameBound| match bound
        {
            FrameBound::Unbounded => Some(unbounded(ScalarValue::UInt64(None))),
            FrameBound::Current => Some(WindowFrameBound::CurrentRow),
            FrameBound::Preceding(offset) => literal(offset).map(WindowFrameBound::Preceding),
            FrameBound::Following(offset) => literal(offset).map(WindowFrameBound::Following),
        };
        let is_reversed = match &self.bounds {
            [FrameBound::Preceding(far), FrameBound::Preceding(near)]
            | [FrameBound::Following(near), FrameBound::Following(far)] => far.expr < near.expr,
            _ => false,
        };
        let (start, end) = (
            bound(&self.bounds[0], WindowFrameBound::Preceding)?,
            bound(&self.bounds[1], WindowFrameBound::Following)?,
        );
        (!is_reversed).then(|| WindowFrame::new_bounds(units, start, end))
    }
}

impl QueryBinder<'_> {
    /// The WINDOW clause.
    pub fn name_windows(&mut self, definitions: &[NamedWindowDefinition]) -> Result<()> {
        for NamedWindowDefinition(name, definition) in definitions {
            let spec = match definition {
                NamedWindowExpr::NamedWindow(other) => self.named_window(&folded(other))?,
                NamedWindowExpr::WindowSpec(spec) => self.extended(spec)?,
            };
            if self.named_window(&folded(name)).is_ok() {
                return Err(windowing_error(format!(
                    "window \"{}\" is already defined",
                    folded(name)
                )));
            }
            self.level().windows.push((folded(name), spec));
        }
        Ok(())
    }

    fn named_window(&mut self, name: &str) -> Result<WindowSpec> {
        let found = self
            .level()
            .windows
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, spec)| spec.clone());
        found.ok_or_else(|| {
            Error::user(SqlState::UNDEFINED_OBJECT, format!("window \"{name}\" does not exist"))
        })
    }

    /// A specification with the clauses of the window that it names.
    fn extended(&mut self, spec: &WindowSpec) -> Result<WindowSpec> {
        let name = base_and_exclusion(spec).0;
        if name.is_empty() {
            return Ok(spec.clone());
        }
        let WindowSpec { window_name: _, partition_by, order_by, window_frame } =
            self.named_window(&name)?;
        if window_frame.is_some() {
            return Err(windowing_error(format!(
                "cannot copy window \"{name}\" because it has a frame clause"
            )));
        }
        if !spec.partition_by.is_empty() || (!spec.order_by.is_empty() && !order_by.is_empty()) {
            let clause = if spec.partition_by.is_empty() { "ORDER BY" } else { "PARTITION BY" };
            return Err(windowing_error(format!(
                "cannot override {clause} clause of window \"{name}\""
            )));
        }
        Ok(WindowSpec {
            partition_by,
            order_by: [order_by, spec.order_by.clone()].concat(),
            ..spec.clone()
        })
    }

    pub(super) fn window(&mut self, over: &WindowType) -> Result<BoundWindow> {
        let spec = match over {
            WindowType::NamedWindow(name) => self.named_window(&folded(name))?,
            WindowType::WindowSpec(spec) => self.extended(spec)?,
        };
        // A definition cannot use a named window, not even itself.
        let named = std::mem::take(&mut self.level().windows);
        let (bounds, exclude) =
            ([FrameBound::Unbounded, FrameBound::Current], base_and_exclusion(&spec).1);
        let mut window = BoundWindow {
            partition: Vec::new(),
            order: Vec::new(),
            units: WindowFrameUnits::Range,
            bounds,
            exclude,
            session: None,
        };
        for written in &spec.partition_by {
            let key = equality_key(self.expr(written).and_then(|value| self.typed(value))?);
            window.partition.extend((!window.partition.contains(&key)).then_some(key));
        }
        let (order, gap) = order_and_gap(&spec);
        for item in order {
            let value = self.expr(&item.expr).and_then(|value| self.typed(value))?;
            window.order.push((sort_key(value.clone(), item)?, value));
        }
        if let Some(frame) = &spec.window_frame {
            self.frame(frame, &mut window)?;
        }
        if let Some(gap) = gap {
            let ([(key, time)], None) = (&window.order[..], &spec.window_frame) else {
                return Err(windowing_error(
                    "SESSION WITH GAP requires exactly one ORDER BY column, and no other frame",
                ));
            };
            refuse(&[(!key.asc, "SESSION WITH GAP in descending order")])?;
            let (time, gap) = self.session_gap(time.clone(), gap)?;
            window.session = Some((session_bound(&time, gap, &window.partition, true), time.ty));
            (window.units, window.bounds) =
                (WindowFrameUnits::Rows, [FrameBound::Unbounded, FrameBound::Unbounded]);
        }
        self.level().windows = named;
        Ok(window)
    }

    fn frame(&mut self, frame: &ast::WindowFrame, window: &mut BoundWindow) -> Result<()> {
        use ast::WindowFrameBound::{CurrentRow, Following, Preceding};
        let ast::WindowFrame { units, start_bound, end_bound } = frame;
        let written = [start_bound, end_bound.as_ref().unwrap_or(&CurrentRow)];
        let problem = match written {
            [Following(None), _] => Some("frame start cannot be UNBOUNDED FOLLOWING"),
            [_, Preceding(None)] => Some("frame end cannot be UNBOUNDED PRECEDING"),
            [CurrentRow, Preceding(_)] => {
                Some("frame starting from current row cannot have preceding rows")
            }
            [Following(_), Preceding(_) | CurrentRow] => {
                Some("frame starting from following row cannot have preceding rows")
            }
            _ => (*units == ast::WindowFrameUnits::Groups && window.order.is_empty())
                .then_some("GROUPS mode requires an ORDER BY clause"),
        };
        problem.map_or(Ok(()), |problem| Err(windowing_error(problem)))?;
        window.units = match units {
            ast::WindowFrameUnits::Rows => WindowFrameUnits::Rows,
            ast::WindowFrameUnits::Range => WindowFrameUnits::Range,
            ast::WindowFrameUnits::Groups => WindowFrameUnits::Groups,
        };
        for (at, bound) in written.into_iter().enumerate() {
            window.bounds[at] = match bound {
                CurrentRow => FrameBound::Current,
                Preceding(None) | Following(None) => FrameBound::Unbounded,
                Preceding(Some(offset)) => {
                    FrameBound::Preceding(self.frame_offset(offset, window)?)
                }
                Following(Some(offset)) => {
                    FrameBound::Following(self.frame_offset(offset, window)?)
                }
            };
        }
        Ok(())
    }

    fn frame_offset(&mut self, written: &ast::Expr, window: &mut BoundWindow) -> Result<TypedExpr> {
        let offset = match written {
            // The parser takes every quoted offset for an interval.
            ast::Expr::Interval(ast::Interval { value, leading_field: None, .. }) => {
                self.expr(value)?
            }
            other => self.expr(other)?,
        };
        if offset.expr.any_column_refs() {
            return Err(Error::user(
                SqlState::INVALID_COLUMN_REFERENCE,
                format!("argument of {} must not contain variables", window.units),
            ));
        }
        let ty = match window.order.as_mut_slice() {
            _ if window.units != WindowFrameUnits::Range => DataType::Int64,
            [(key, value)] => {
                let (key_type, offset_type) = range_types(&value.ty, &offset)?;
                *value = self.convert(value.clone(), &key_type)?;
                key.expr = equality_key(value.clone());
                offset_type
            }
            _ => {
                return Err(windowing_error(
                    "RANGE with offset PRECEDING/FOLLOWING requires exactly one ORDER BY column",
                ));
            }
        };
        let offset = constant_folded(self.convert(offset, &ty)?)?;
        if offset.is_null() {
            return Err(Error::user(SqlState::NULL_NOT_ALLOWED, "frame offset must not be null"));
        }
        if constant_folded(self.operator("<", offset.clone(), TypedExpr::untyped(Some("0")))?)?.expr
            == lit(true)
        {
            return Err(Error::user(SqlState("22013"), "frame offset must not be negative"));
        }
        if self.is_special_number(&offset, "NaN")? {
            return Err(Error::user(SqlState("22013"), "frame offset must not be NaN"));
        }
        Ok(offset)
    }

    /// Whether an offset is the constant `NaN` or `Infinity`.
    pub(super) fn is_special_number(&mut self, offset: &TypedExpr, name: &str) -> Result<bool> {
        Ok((offset.ty.is_floating() || offset.ty.is_sql_numeric())
            && constant_folded(self.operator(
                "=",
                offset.clone(),
                TypedExpr::untyped(Some(name)),
            )?)?
            .expr
                == lit(true))
    }
}

/// The types of key and offset in which `key ± offset` neither wraps nor rounds.
fn range_types(key: &DataType, offset: &TypedExpr) -> Result<(DataType, DataType)> {
    let interval = ArgType::Interval.arrow();
    let (is_span, is_number) = (
        offset.is_untyped() || offset.ty == interval,
        offset.is_untyped() || offset.ty.is_number(),
    );
    Ok(match key {
        DataType::Date32 if is_span => (TIMESTAMP, interval),
        DataType::Timestamp(..) if is_span => (key.clone(), interval),
        DataType::Time64(_) | DataType::Interval(_) if is_span => (interval.clone(), interval),
        _ if key.is_integer() && (offset.is_untyped() || offset.ty.is_integer()) => {
            (DataType::Int64, DataType::Int64)
        }
        _ if key.is_floating() && is_number => (DataType::Float64, DataType::Float64),
        _ if key.is_sql_numeric() && is_number => (pg_types::NUMERIC, pg_types::NUMERIC),
        _ => {
            let types = format!(
                "column type {} and offset type {}",
                pg_types::name(key),
                pg_types::name(&offset.ty)
            );
            return Err(Error::unsupported(format!(
                "RANGE with offset PRECEDING/FOLLOWING is not supported for {types}"
            )));
        }
    })
}
