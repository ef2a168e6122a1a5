//! Options that are accepted for backward compatibility but have no effect in their context. Each
//! raises a warning.

use crate::messages::encodings::json_options;
use crate::options::OptionReader;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::connector::options::{KAFKA_CONSUMER, KAFKA_PRODUCER, OptionDef};
use eddyline_protocol::connector::traits::SinkTarget;

/// The options of a connector that have no effect, each with the reason.
pub(super) struct IgnoredOptions<'a> {
    spec: &'a ConnectorSpec,
    found: Vec<(&'a str, &'static str)>,
}

impl<'a> IgnoredOptions<'a> {
    pub fn new(spec: &'a ConnectorSpec) -> Self {
        IgnoredOptions { spec, found: Vec::new() }
    }

    fn get(&self, name: &str) -> Option<&'a str> {
        self.spec.encode_options.get(name).or(self.spec.options.get(name)).map(String::as_str)
    }

    fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    fn flag(&self, name: &str) -> Option<bool> {
        eddyline_types::value_parse::parse_bool(self.get(name)?).ok()
    }

    /// If the condition holds, records those of `names` that are set. A name with a trailing dot is
    /// a prefix.
    pub fn when(&mut self, condition: bool, names: &[&str], reason: &'static str) {
        let is_named = |given: &&str| {
            names.iter().any(|name| given == name || name.ends_with('.') && given.starts_with(name))
        };
        let given =
            self.spec.options.keys().chain(self.spec.encode_options.keys()).map(String::as_str);
        self.found.extend(given.filter(is_named).filter(|_| condition).map(|name| (name, reason)));
    }

    pub fn encoding(&mut self, reason: &'static str) {
        self.found.extend(
            self.spec
                .encode_options
                .keys()
                .filter(|name| *name != "force_append_only")
                .map(|name| (name.as_str(), reason)),
        );
    }

    fn schemas(&mut self) {
        let has_registry = self.has("schema.registry");
        self.when(
            !has_registry,
            &["schema.registry.", "auto.register.schemas"],
            "there is no schema.registry",
        );
        self.when(
            !self.has("schema.registry.username"),
            &["schema.registry.password"],
            "there is no schema.registry.username",
        );
    }

    pub fn kafka(&mut self, is_sink: bool) {
        let names = |list: &[OptionDef]| Vec::from_iter(list.iter().map(|option| option.name));
        self.when(is_sink, &names(KAFKA_CONSUMER), "it is a setting of sources");
        self.when(
            !is_sink,
            &[names(KAFKA_PRODUCER), vec!["transactional.id.prefix"]].concat(),
            "it is a setting of sinks",
        );
        self.when(
            self.flag("exactly_once") == Some(false),
            &["transactional.id.prefix", "group.id.prefix"],
            "exactly_once is false",
        );
        self.when(
            self.has("properties.group.id"),
            &["group.id.prefix"],
            "properties.group.id is given",
        );
        let has_iam = self.spec.options.contains_key("aws.region");
        let has_tokens = has_iam || self.has("properties.sasl.oauthbearer.client.id");
        self.when(
            has_tokens,
            &["properties.sasl.username", "properties.sasl.password"],
            "the mechanism uses tokens",
        );
        let protocol = self
            .get("properties.security.protocol")
            .unwrap_or(if has_iam { "sasl_ssl" } else { "" })
            .to_lowercase();
        self.when(
            !protocol.starts_with("sasl"),
            &["properties.sasl."],
            "properties.security.protocol is neither sasl_plaintext nor sasl_ssl",
        );
        self.when(
            !protocol.ends_with("ssl"),
            &["properties.ssl."],
            "properties.security.protocol is neither ssl nor sasl_ssl",
        );
        self.when(
            !self.has("properties.ssl.key.location") && !self.has("properties.ssl.key.pem"),
            &["properties.ssl.key.password"],
            "there is no properties.ssl.key.location",
        );
        self.when(
            self.flag("topic.create") != Some(true),
            &["topic.partitions", "topic.replication.factor"],
            "topic.create is not true",
        );
        self.when(
            self.flag("without_header") == Some(false),
            &["without_header"],
            "a message has no header line",
        );
        self.schemas();
    }

    pub fn broker(&mut self, is_sink: bool) {
        self.when(
            !is_sink && !self.spec.acknowledges(),
            &["consumer.durable_name"],
            "the position is kept in checkpoints",
        );
        self.when(
            self.flag("clean_start") == Some(true),
            &["session_expiry"],
            "clean_start is true",
        );
        self.schemas();
    }

    pub fn webhook(&mut self) {
        self.when(
            true,
            &["source_rate_limit", "on_error"],
            "each request is stored or refused at once",
        );
        self.when(!self.has("signature.secret"), &["signature."], "there is no signature.secret");
        let mut options = OptionReader::new(&self.spec.encode_options);
        if self.spec.encode == "bytes" {
            self.encoding("the body is not decoded");
        } else if json_options(&mut options).is_ok() {
            self.found.extend(
                options.unknown().map(|name| (name, "ENCODE JSON of a webhook has no such option")),
            );
        }
    }

    pub fn file_source(&mut self) {
        self.when(self.get("mode") == Some("append"), &["settle"], "mode is 'append'");
        self.when(
            self.spec.encode == "parquet",
            &["max_record_bytes"],
            "Parquet files are read by row groups",
        );
    }

    pub fn datagen(&mut self) {
        for field in self.spec.options.keys().filter_map(|name| name.strip_suffix(".basetime")) {
            self.when(true, &[&format!("{field}.max_past_mode")], "basetime is given");
        }
        for field in self
            .spec
            .options
            .iter()
            .filter(|(_, kind)| *kind == "sequence")
            .filter_map(|(name, _)| name.strip_suffix(".kind"))
        {
            self.when(true, &[&format!("{field}.seed")], "a sequence is not random");
        }
    }

    /// Adds what all connectors ignore, and returns each option with its warning.
    pub fn finish(mut self, is_sink: bool) -> Vec<(String, String)> {
        if is_sink {
            self.sink();
        }
        self.when(
            self.has("header") && self.flag("header") == self.flag("without_header"),
            &["without_header"],
            "header contradicts it",
        );
        self.when(self.has("ssl.mode"), &["ssl_mode"], "ssl.mode is given");
        let mut found = self.found;
        found.sort_by_key(|(name, _)| *name);
        found.dedup_by_key(|(name, _)| *name);
        found
            .into_iter()
            .map(|(name, reason)| {
                (name.to_owned(), format!("option \"{name}\" is ignored: {reason}"))
            })
            .collect()
    }

    fn sink(&mut self) {
        let is_plain = matches!(self.spec.format.as_str(), "" | "plain");
        let is_word =
            |value: &str| value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false");
        self.when(
            !self.get("force_append_only").is_some_and(is_word),
            &["force_append_only"],
            "its value is neither 'true' nor 'false'",
        );
        self.when(
            !is_plain && self.flag("force_append_only") == Some(true),
            &["force_append_only"],
            "the format has updates and deletes",
        );
        let Some(target) = self.spec.sink_target() else { return };
        match target {
            SinkTarget::Nothing => {
                self.when(
                    true,
                    &["sink_rate_limit", "paused", "on_error", "primary_key"],
                    "rows are discarded",
                );
                self.encoding("rows are discarded");
            }
            SinkTarget::Files => {
                self.when(true, &["primary_key"], "rows are only appended to files")
            }
            SinkTarget::NativeTable => {
                self.when(is_plain, &["primary_key"], "rows are only appended")
            }
            SinkTarget::Messages => self.when(is_plain, &["primary_key"], "a message has no key"),
            SinkTarget::Requests => self.when(is_plain, &["primary_key"], "a request has no key"),
            SinkTarget::KeyedMessages | SinkTarget::Table | SinkTarget::Documents => {}
        }
    }
}
