//! The sinks whose target is the engine: `blackhole`, and that of CREATE SINK .. INTO.

use super::entry::{Connector, EMPTY_CONNECTOR, INTERNAL_SINK, SinkConnector};
use crate::options::OptionReader;
use crate::sink::planner_options;
use eddyline_protocol::ConnectorSpec;
use eddyline_types::Result;

pub(super) const BLACKHOLE: Connector = Connector {
    sink: Some(SinkConnector { validate: validate_blackhole, ..INTERNAL_SINK }),
    ..EMPTY_CONNECTOR
};

/// The planner has checked the options of CREATE SINK .. INTO.
pub(super) const TABLE: Connector = Connector { sink: Some(INTERNAL_SINK), ..EMPTY_CONNECTOR };

fn validate_blackhole(spec: &ConnectorSpec) -> Result<()> {
    let mut options = OptionReader::new(&spec.options);
    planner_options(&mut options);
    options.finish("connector \"blackhole\"")
}
