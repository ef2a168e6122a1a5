//! The SQL functions that act on a session: advisory locks, signals and notifications.

pub(crate) mod advisory;

use crate::control::SessionControl;
use arrow::datatypes::DataType;
use eddyline_env::clock;
use eddyline_system::functions::{number, string, volatile};
use eddyline_system::{ScalarUDF, ScalarValue};
use std::sync::Arc;
use std::time::Duration;

/// The result of a `void` function.
fn void() -> Option<ScalarValue> {
    Some(ScalarValue::Utf8(Some(String::new())))
}

/// The functions, for a user.
pub(crate) fn functions(control: &Arc<SessionControl>, user: &str) -> Vec<ScalarUDF> {
    let mut all = advisory::functions(control);
    for (name, terminates) in [("pg_cancel_backend", false), ("pg_terminate_backend", true)] {
        let (control, user) = (control.clone(), user.to_owned());
        all.push(volatile(name, DataType::Boolean, move |row| {
            number(row.first())
                .map(|id| control.signal(&user, id, terminates).map(ScalarValue::from))
                .transpose()
        }));
    }
    let own = control.clone();
    all.push(volatile("pg_notify", DataType::Utf8, move |row| {
        own.block_on(own.notify(
            &string(row.first()).unwrap_or_default(),
            &string(row.get(1)).unwrap_or_default(),
        ))
        .map(|()| void())
    }));
    let own = control.clone();
    all.push(volatile("pg_sleep", DataType::Utf8, move |row| {
        let seconds = row.first().and_then(|value| {
            eddyline_expr::assignment::assign(&value.to_array().ok()?, &DataType::Float64).ok()
        });
        let Some(ScalarValue::Float64(Some(seconds))) =
            seconds.and_then(|array| ScalarValue::try_from_array(&array, 0).ok())
        else {
            return Ok(None);
        };
        own.block_on(async {
            clock::sleep(Duration::from_secs_f64(seconds.clamp(0.0, 1e9).max(0.0))).await;
            Ok(void())
        })
    }));
    all
}
