//! `ETag` and 304 responses. The epoch and the catalog version identify the contents of a stored
//! relation.

use crate::app::HttpState;
use crate::failure::HttpError;
use actix_web::http::header::{CACHE_CONTROL, ETAG, HeaderValue, IF_NONE_MATCH, VARY};
use actix_web::{HttpRequest, HttpResponse};
use eddyline_protocol::Relation;
use eddyline_types::Epoch;

/// Computes the entity tags of a relation under the current catalog.
pub(crate) struct RelationEtag {
    catalog: u64,
    is_kept: bool,
}

impl RelationEtag {
    pub(crate) fn of(app: &HttpState, request: &HttpRequest, relation: &Relation) -> Self {
        let is_past = request.query_string().split('&').any(|pair| pair.starts_with("as_of="));
        RelationEtag {
            catalog: app.frontend.catalog().version,
            is_kept: relation.table.is_some() && !is_past,
        }
    }

    fn tag(&self, epoch: Epoch) -> String {
        format!("\"{}-{epoch}\"", self.catalog)
    }

    /// Sets the `ETag` header.
    pub(crate) fn mark(&self, response: &mut HttpResponse, epoch: Option<Epoch>) {
        let Some(epoch) = epoch.filter(|_| self.is_kept) else { return };
        // Weak: the same rows may be compressed or not.
        if let Ok(tag) = HeaderValue::from_str(&format!("W/{}", self.tag(epoch))) {
            response.headers_mut().insert(ETAG, tag);
            response
                .headers_mut()
                .insert(CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
            // The tag does not identify the format.
            response.headers_mut().append(VARY, HeaderValue::from_static("Accept"));
        }
    }

    /// Returns 304 if the client's copy is current.
    pub(crate) async fn known(
        &self,
        app: &HttpState,
        request: &HttpRequest,
        relation: &Relation,
    ) -> Result<Option<HttpResponse>, HttpError> {
        let Some(known) = request
            .headers()
            .get(IF_NONE_MATCH)
            .and_then(|v| v.to_str().ok())
            .filter(|_| self.is_kept)
            .map(str::to_owned)
        else {
            return Ok(None);
        };
        let slot = app.admit(request).await?;
        let mut session = app.session(request, None, vec![])?;
        let relation = relation.clone();
        let epoch = app.work(async move {
            let _slot = slot;
            Ok(session.epoch_of(&relation).await?)
        });
        let Some(epoch) = epoch.await? else { return Ok(None) };
        if !matches_etag(&known, &self.tag(epoch)) {
            return Ok(None);
        }
        let mut response = HttpResponse::NotModified().finish();
        self.mark(&mut response, Some(epoch));
        Ok(Some(response))
    }
}

/// Whether `If-None-Match` names a tag.
fn matches_etag(known: &str, tag: &str) -> bool {
    known.split(',').map(str::trim).any(|one| one == "*" || one.trim_start_matches("W/") == tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_compared_weakly() {
        for (known, is_known) in [
            ("\"1-2\"", true),
            ("W/\"1-2\"", true),
            ("\"0-2\", W/\"1-2\"", true),
            ("*", true),
            ("\"1-3\"", false),
            ("", false),
        ] {
            assert_eq!(matches_etag(known, "\"1-2\""), is_known, "{known}");
        }
    }
}
