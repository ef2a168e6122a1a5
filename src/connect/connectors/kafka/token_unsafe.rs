//! Sets a client's OAUTHBEARER token. The rdkafka crate does that only from a poll, and without
//! SASL extensions.
#![allow(unsafe_code)]

use super::client::KafkaClientContext;
use crate::network::expiring::ExpiringCredential;
use eddyline_types::{Error, Result};
use rdkafka::client::Client;
use rdkafka::types::RDKafkaRespErr;
use std::ffi::{CStr, CString};

pub(super) fn set_token(
    client: &Client<KafkaClientContext>,
    (token, expiry): &ExpiringCredential<String>,
    extensions: &[String],
) -> Result<()> {
    let text = |text: &String| {
        CString::new(text.as_str())
            .map_err(|_| Error::unavailable("the token or an extension has a zero byte"))
    };
    let token = text(token)?;
    let extensions = extensions.iter().map(text).collect::<Result<Vec<_>>>()?;
    let mut pointers = Vec::from_iter(extensions.iter().map(|text| text.as_ptr()));
    let mut reason = [0_u8; 256];
    // SAFETY: the borrow keeps the client alive, and the function takes the client's lock. It
    // copies the strings, which end with a zero byte and outlive the call, and writes at most the
    // given length to `reason`.
    let code = unsafe {
        rdkafka::bindings::rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            token.as_ptr(),
            *expiry as i64,
            c"eddyline".as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            reason.as_mut_ptr().cast(),
            reason.len(),
        )
    };
    if code == RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR {
        return Ok(());
    }
    // After its colon, the reason may quote the token.
    let reason = CStr::from_bytes_until_nul(&reason).unwrap_or_default().to_string_lossy();
    Err(Error::unavailable(format!(
        "the token cannot be used: {}",
        reason.split(':').next().unwrap_or_default()
    )))
}
