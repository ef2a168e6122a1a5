//! What in the cluster can undo a search sink's guarantee: rollovers and ingest pipelines.

use super::{SearchClient, SearchWriter};
use crate::guarantee::{INTERVAL, PeerCheck};
use eddyline_env::clock;
use eddyline_protocol::ConnectorSpec;
use eddyline_protocol::guarantee::{Caveat, Delivery};
use eddyline_types::Result;
use reqwest::Method;
use serde_json::Value;
use std::collections::BTreeSet;

/// The members that say where a document is stored.
const ADDRESS_FIELDS: [&str; 3] = ["_index", "_id", "_routing"];
const PIPELINE_REMEDY: &str =
    "Remove that processor, and set index_column or routing_column instead.";

pub(super) fn delivery(spec: &ConnectorSpec) -> (Delivery, Option<Caveat>) {
    let (delivery, caveat) = crate::guarantee::by_exactly_once(spec);
    (delivery.min(Delivery::Idempotent), caveat)
}

/// For documents that the server stores elsewhere than the sink has said.
pub(super) fn moved_documents(by: impl std::fmt::Display) -> Caveat {
    let cause =
        format!("{by} changes where documents are stored, so updates and deletes miss them");
    Caveat::weakens(Delivery::BestEffort, cause, PIPELINE_REMEDY)
}

/// What a pipeline does to the addresses of documents, from the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AddressEffect {
    None,
    /// It has a script. A new index or ID then shows in the replies to writes, but no routing.
    Unknown,
    Moves,
}

/// A script that names an address is taken to set it.
fn script_effect(settings: &Value) -> AddressEffect {
    let text = settings.to_string().replace("\\n", " ");
    let mut words = text.split(|c: char| c != '_' && !c.is_alphanumeric());
    match words.any(|word| ADDRESS_FIELDS.contains(&word)) {
        true => AddressEffect::Moves,
        false => AddressEffect::Unknown,
    }
}

/// Adds the pipelines that a definition calls.
fn address_effect(definition: &Value, called: &mut Vec<String>) -> AddressEffect {
    let lists = ["processors", "on_failure"].map(|name| definition[name].as_array());
    let processors = lists.into_iter().flatten().flatten().filter_map(Value::as_object).flatten();
    let mut worst = AddressEffect::None;
    for (kind, settings) in processors {
        let writes = |member: &str| ADDRESS_FIELDS.iter().any(|field| settings[member] == *field);
        called.extend(settings["name"].as_str().filter(|_| kind == "pipeline").map(str::to_owned));
        let own = match kind.as_str() {
            "script" => script_effect(settings),
            "reroute" | "date_index_name" => AddressEffect::Moves,
            _ if writes("target_field") => AddressEffect::Moves,
            _ if settings["target_field"].is_null() && writes("field") => AddressEffect::Moves,
            _ => AddressEffect::None,
        };
        worst = worst.max(own).max(address_effect(settings, called));
    }
    worst
}

impl SearchClient {
    /// `None` without the privilege, or if it does not exist.
    async fn read(&self, path: &[&str]) -> Result<Option<Value>> {
        let response = self.request(Method::GET, path, Vec::new()).await?;
        match response.status.as_u16() {
            200..300 => Ok(Some(response.json())),
            400 | 403..=405 => Ok(None),
            _ => Err(self.failure(&response)),
        }
    }

    async fn pipeline_caveat(&self, settings: &Value) -> Result<Option<Caveat>> {
        let names = ["default_pipeline", "final_pipeline"].map(|name| settings[name].as_str());
        let names = names.into_iter().flatten().filter(|name| *name != "_none");
        let (mut open, mut seen) = (Vec::from_iter(names.map(str::to_owned)), BTreeSet::new());
        let mut unknown = None;
        while let Some(name) = open.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }
            let Some(found) = self.read(&["_ingest", "pipeline", &name]).await? else {
                let cause = format!("ingest pipeline \"{name}\" cannot be read");
                return Ok(Some(Caveat::unchecked(cause, "Allow the user to read pipelines.")));
            };
            match address_effect(&found[&name], &mut open) {
                AddressEffect::Moves => {
                    return Ok(Some(moved_documents(format_args!("ingest pipeline \"{name}\""))));
                }
                AddressEffect::Unknown => unknown = Some(name),
                AddressEffect::None => {}
            }
        }
        Ok(unknown.map(|name| {
            let cause = format!("the script of ingest pipeline \"{name}\" cannot be checked");
            Caveat::unchecked(cause, "See that it changes no document's index, ID or routing.")
        }))
    }
}

impl SearchWriter {
    /// With `index_column`, only the writer knows the indexes.
    pub(super) async fn inspect_written(&mut self, indexes: &BTreeSet<String>) -> Result<()> {
        if self.client.spec.index.is_some() || !self.sink.guarantee.is_armed() {
            return Ok(());
        }
        self.inspected.retain(|_, at| at.elapsed() < INTERVAL);
        for index in indexes {
            if self.inspected.contains_key(index) {
                continue;
            }
            let caveats = index_caveats(&self.client, &self.sink.spec, index).await?;
            let weakening = caveats.into_iter().find(|caveat| caveat.remains.is_some());
            weakening.into_iter().for_each(|caveat| self.sink.guarantee.observe(caveat));
            self.inspected.insert(index.clone(), clock::now());
        }
        Ok(())
    }
}

pub(super) async fn inspect(peer: PeerCheck) -> Result<Vec<Caveat>> {
    let client = SearchClient::new(&peer.spec)?;
    let Some(index) = &client.spec.index else {
        let cause = "with index_column, an index is checked only while it is written";
        return Ok(vec![Caveat::unchecked(cause, "Set option \"index\".")]);
    };
    index_caveats(&client, &peer.spec, index).await
}

async fn index_caveats(
    client: &SearchClient,
    sink: &ConnectorSpec,
    index: &str,
) -> Result<Vec<Caveat>> {
    let found = client.read(&[index, "_settings"]).await?.unwrap_or_default();
    let Some((written, described)) = found.as_object().and_then(|all| all.iter().next_back())
    else {
        let cause = format!("the settings of \"{index}\" cannot be read");
        return Ok(vec![Caveat::unchecked(cause, "Allow the user to read them.")]);
    };
    let settings = &described["settings"]["index"];
    let mut caveats = Vec::new();
    if client.spec.has_key {
        caveats.extend(client.pipeline_caveat(settings).await?);
    }
    // An upsert sink stops when an alias gets a second index.
    if written != index && !client.spec.is_upsert && delivery(sink).0 == Delivery::Idempotent {
        caveats.push(Caveat::weakens(
            Delivery::AtLeastOnce,
            format!("\"{index}\" is a data stream or an alias, where a retry after a rollover doubles rows"),
            "Write into an index, or set exactly_once = 'false'.",
        ));
    }
    if settings["translog"]["durability"]
        .as_str()
        .is_some_and(|of| of.eq_ignore_ascii_case("async"))
    {
        let cause = format!("\"{index}\" acknowledges writes before they are on disk");
        caveats.push(Caveat::advice(cause, "Set index.translog.durability to request."));
    }
    Ok(caveats)
}
