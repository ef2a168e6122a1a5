//! TUMBLE, HOP and SESSION in FROM: each row with the `window_start` and `window_end` of the
//! windows that contain it.

use super::scope::{FromItem, ScopeColumn};
use super::{QueryBinder, RowOrder, plans};
use crate::bind::expr::{TypedExpr, call_syntax, constant, plain_arguments};
use crate::bind::names::{folded, is_string};
use arrow::datatypes::DataType;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{Expr, lit};
use eddyline_expr::functions::resolve::unknown;
use eddyline_expr::functions::types::ArgType;
use eddyline_expr::operators::Arithmetic;
use eddyline_expr::{pg_types, time_frames, time_windows};
use eddyline_types::{Error, Result, SqlState, time_zone};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, ObjectName};

const USAGE: &str = "Use TUMBLE(table, column, size [, offset]), HOP(table, column, slide, size \
                     [, offset]) or SESSION(table, column, gap [, key ...]). TUMBLE and HOP also \
                     take timezone => 'name'.";

/// The value of the argument `timezone => ..`.
fn zone_argument(arg: &FunctionArg) -> Option<&ast::Expr> {
    match arg {
        FunctionArg::Named { name, arg: FunctionArgExpr::Expr(value), .. } if !is_string(name) => {
            (folded(name) == "timezone").then_some(value)
        }
        _ => None,
    }
}

/// The start or the end of each row's session.
pub(crate) fn session_bound(time: &TypedExpr, gap: i64, partition: &[Expr], is_end: bool) -> Expr {
    let mut call =
        WindowFunction::new(time_frames::session(), vec![time.expr.clone(), lit(gap), lit(is_end)]);
    (call.params.partition_by, call.params.order_by) =
        (partition.to_vec(), vec![time.expr.clone().sort(true, false)]);
    call.into()
}

impl QueryBinder<'_> {
    pub(super) fn time_windows(
        &mut self,
        function: &str,
        written: &ObjectName,
        args: &[FunctionArg],
    ) -> Result<FromItem> {
        let zone = args.last().and_then(zone_argument).filter(|_| function != "session");
        let args = plain_arguments(&call_syntax(
            written.clone(),
            args[..args.len() - usize::from(zone.is_some())].to_vec(),
        ))?;
        let usage = || unknown(function, &vec![DataType::Null; args.len()]).with_hint(USAGE);
        let table = match (function, args.len(), args.first()) {
            ("tumble", 3..=4, Some(table))
            | ("hop", 4..=5, Some(table))
            | ("session", 3.., Some(table)) => match table {
                ast::Expr::Identifier(name) => vec![name.clone()],
                ast::Expr::CompoundIdentifier(parts) => parts.clone(),
                _ => return Err(usage()),
            },
            _ => return Err(usage()),
        };
        let mut input = self.table(&table.into())?;
        self.enter(&input, "functions in FROM");
        let time = self.expr(&args[1])?;
        let (start, end) = match function {
            "session" => self.sessions(&mut input, time, &args[2], &args[3..])?,
            _ => self.fixed_windows(function, time, &args[2..], zone)?,
        };
        let columns = input
            .scope
            .columns
            .iter()
            .map(|column: &ScopeColumn| (column.name.clone(), column.value()));
        let items =
            columns.chain([("window_start".into(), start), ("window_end".into(), end)]).collect();
        let plan = self.apply_set_functions(input.plan, &mut RowOrder::default())?;
        self.leave();
        Ok(FromItem::named(
            self.project(plan, items, RowOrder::default())?,
            &input.scope.tables[0].name,
        ))
    }

    /// Windows are aligned in UTC unless a zone is given, whatever the session's is.
    fn fixed_windows(
        &mut self,
        function: &str,
        time: TypedExpr,
        written: &[ast::Expr],
        zone: Option<&ast::Expr>,
    ) -> Result<(TypedExpr, TypedExpr)> {
        let (interval, sizes) = (ArgType::Interval.arrow(), if function == "hop" { 2 } else { 1 });
        let mut spans = written
            .iter()
            .map(|span| self.expr(span).and_then(|span| self.convert(span, &interval)))
            .collect::<Result<Vec<_>>>()?;
        let is_fixed =
            constant(&spans[sizes - 1].expr)?.as_ref().and_then(plans::fixed_length).is_some();
        let is_plain = zone.is_none() && spans.len() == sizes && is_fixed;
        if !is_plain {
            if spans.len() == sizes {
                spans.push(self.convert(TypedExpr::untyped(Some("0")), &interval)?);
            }
            spans.push(TypedExpr::literal(
                zone.map_or(Ok("UTC".to_owned()), |zone| self.window_zone(zone, &time))?,
            ));
        }
        let mut start =
            self.call(&format!("eddy_{function}"), [vec![time], spans.clone()].concat())?;
        if function == "hop" {
            start = self.elements("window_start", start)?;
        }
        let end = match is_plain {
            true => TypedExpr::new(
                Arithmetic::Add.call(start.expr.clone(), spans[sizes - 1].expr.clone()),
                start.ty.clone(),
            ),
            false => self.call(
                time_windows::WINDOW_END,
                [&[start.clone(), spans[0].clone()], &spans[sizes - 1..]].concat(),
            )?,
        };
        Ok((start, end))
    }

    fn window_zone(&mut self, written: &ast::Expr, time: &TypedExpr) -> Result<String> {
        if !matches!(time.ty, DataType::Timestamp(_, Some(_))) {
            let message = format!(
                "a window with a time zone is over a timestamp with time zone, not {}",
                pg_types::name(&time.ty)
            );
            return Err(Error::user(SqlState::DATATYPE_MISMATCH, message));
        }
        let value = self.expr(written).and_then(|zone| self.convert(zone, &DataType::Utf8))?;
        let name = constant(&value.expr)?.and_then(|name| name.try_as_str()?.map(str::to_owned));
        let name = name.ok_or_else(|| {
            Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "the time zone of a window must be a constant",
            )
        })?;
        time_zone::Zone::named(&name).map(|_| name)
    }

    /// The time of sessions in a type that can hold their end, and their gap in its unit.
    pub(crate) fn session_gap(
        &mut self,
        time: TypedExpr,
        gap: &ast::Expr,
    ) -> Result<(TypedExpr, i64)> {
        let (time_type, gap_type) = match &time.ty {
            DataType::Date32 => (pg_types::TIMESTAMP, ArgType::Interval.arrow()),
            DataType::Timestamp(..) => (time.ty.clone(), ArgType::Interval.arrow()),
            ty if ty.is_integer() => (DataType::Int64, DataType::Int64),
            ty => {
                let message = format!(
                    "sessions are over times or integers, not values of type {}",
                    pg_types::name(ty)
                );
                return Err(Error::user(SqlState::DATATYPE_MISMATCH, message));
            }
        };
        let gap = self.expr(gap).and_then(|gap| self.convert(gap, &gap_type))?;
        let gap =
            constant(&gap.expr)?.as_ref().and_then(plans::fixed_length).filter(|gap| *gap > 0);
        let wrong = || {
            Error::user(
                SqlState::INVALID_PARAMETER_VALUE,
                "the gap of a session must be a positive constant without months",
            )
        };
        Ok((self.convert(time, &time_type)?, gap.ok_or_else(wrong)?))
    }

    fn sessions(
        &mut self,
        input: &mut FromItem,
        time: TypedExpr,
        gap: &ast::Expr,
        keys: &[ast::Expr],
    ) -> Result<(TypedExpr, TypedExpr)> {
        let (time, gap) = self.session_gap(time, gap)?;
        let key = |key: &ast::Expr| {
            self.expr(key).and_then(|key| self.typed(key)).map(crate::bind::expr::equality_key)
        };
        let partition = keys.iter().map(key).collect::<Result<Vec<_>>>()?;
        let columns = [self.fresh("window_start"), self.fresh("window_end")];
        let calls = columns.iter().zip([false, true]).map(|(column, is_end)| {
            session_bound(&time, gap, &partition, is_end).alias(&column.name)
        });
        input.plan = plans::window(std::mem::take(&mut input.plan), calls.collect())?;
        Ok(columns.map(|column| TypedExpr::new(Expr::Column(column), time.ty.clone())).into())
    }
}
