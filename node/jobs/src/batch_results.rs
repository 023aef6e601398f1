//! Writes the results of many calls as one JSON document of a limited size.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use muster_api::{InvocationResult, InvocationResults, StoredResponse};
use muster_core::calls::{Call, CallId, Content};
use muster_core::ids::AccountName;
use muster_problem::ApiError;

use crate::message::{Headers, decode};
use crate::reading::{no_invocation, stored_response};
use crate::{CallResponse, Calls, ContentError, answer_content, state_of};

/// The stored responses in one document, unless the first alone is larger.
const STORED_MAX_BYTES: u64 = 4 << 20;
/// Responses that are read at the same time. Those that share a file read it once.
const READS_MAX: usize = 32;

/// A call for which there is nothing to wait any more.
#[derive(Debug)]
pub struct Settled {
    pub id: CallId,
    /// The call, which has ended. `None` if it does not exist for the reader.
    pub call: Option<Arc<Call>>,
}

impl Calls {
    /// The [`InvocationResults`] of as many of these calls as fit, in JSON.
    pub async fn results_json(
        &self,
        mut settled: Vec<Settled>,
        reader: &AccountName,
    ) -> Result<Bytes, ContentError> {
        let stored_bytes = keep_what_fits(&mut settled);
        // At once, because readers that each hold a part of what they need would wait for each other.
        let wanted = usize::try_from(2 * stored_bytes).unwrap_or(usize::MAX);
        let reserved = self.outgoing.reserve(reader, wanted).await?;
        let results = stream::iter(settled).map(|settled| self.result_of(settled)).buffered(READS_MAX);
        let results: Vec<InvocationResult> = results.collect().await;
        let document = InvocationResults { results };
        let json = Bytes::from(serde_json::to_vec(&document).expect("results are plain data"));
        Ok(match reserved {
            Some(reserved) => reserved.hold(json),
            None => json,
        })
    }

    async fn result_of(&self, settled: Settled) -> InvocationResult {
        let Settled { id, call } = settled;
        let response = match &call {
            Some(call) => self.response_of(id, call).await,
            None => Err(no_invocation(id)),
        };
        let mut result = InvocationResult {
            id: id.to_string(),
            state: call.as_deref().map(state_of),
            ..InvocationResult::default()
        };
        match response {
            Ok(response) => result.response = Some(response),
            Err(error) => result.error = Some(error.into()),
        }
        result
    }

    async fn response_of(&self, id: CallId, call: &Call) -> Result<StoredResponse, ApiError> {
        let mut answer = None;
        if let Some(content) = answer_content(call) {
            let (head, body) = decode(&self.contents.read(content).await?)?;
            answer = Some(CallResponse { head, body });
        }
        let response = stored_response(id, call, answer)?;
        let Headers(headers) = Headers::from(response.headers());
        Ok(StoredResponse::new(response.status().as_u16(), headers, response.body()))
    }
}

/// Returns the size of the stored responses that remain.
fn keep_what_fits(settled: &mut Vec<Settled>) -> u64 {
    let mut total = 0;
    settled.retain(|settled| {
        let bytes = settled.call.as_deref().and_then(answer_content).map_or(0, Content::bytes);
        let fits = total == 0 || total + bytes <= STORED_MAX_BYTES;
        if fits {
            total += bytes;
        }
        fits
    });
    total
}
