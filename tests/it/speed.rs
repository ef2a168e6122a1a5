//! Runs `tests/speed`: the plans that save work, against PostgreSQL.

use crate::producers::run_pytest;

#[test]
fn views_with_shared_or_ordered_state_equal_postgresql() {
    run_pytest("speed/test_views.py", &[]);
}
