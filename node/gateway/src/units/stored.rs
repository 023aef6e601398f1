//! Recognizes a response that its function keeps, as OpenAI's Responses API does. It has the same report each time that it is read.

use http::Method;
use muster_core::ledger::{Access, StoredResponse};
use percent_encoding::percent_decode_str;
use serde_json::Value;

/// What a request and its response say about that.
#[derive(Debug, Default)]
pub(crate) struct Identity {
    /// Set if the request may read a stored response, whose id is then a segment of it.
    read_path: Option<String>,
    /// Anthropic's messages have an id, and cannot be read again.
    is_message: bool,
    id: Option<String>,
    object: Option<String>,
    is_background: bool,
    is_by_customer: bool,
}

impl Identity {
    pub(crate) fn of_request(method: &Method, path: &str, is_by_customer: bool) -> Identity {
        // Other requests generate, and a caller can choose the id of what they return.
        let may_read = method == Method::GET || path.ends_with("/cancel");
        Identity {
            read_path: may_read.then(|| path.to_owned()),
            is_message: path.ends_with("/v1/messages"),
            is_by_customer,
            ..Identity::default()
        }
    }

    /// For each value of the body. Later events of a stream may have the ids of its parts.
    pub(super) fn read(&mut self, fields: &Value) {
        if self.id.is_none()
            && let Some(id) = fields["id"].as_str()
        {
            self.id = Some(id.to_owned());
            self.object = fields["object"].as_str().map(str::to_owned);
            self.is_background = fields["background"] == true;
        }
    }

    pub(super) fn is_read(&self) -> bool {
        let Some((path, id)) = self.read_path.as_ref().zip(self.id.as_ref()) else { return false };
        !id.is_empty()
            && path.split('/').any(|segment| percent_decode_str(segment).decode_utf8_lossy() == **id)
    }

    /// Whether its tokens are charged when it is read, if they are not now.
    pub(super) fn is_openai_response(&self) -> bool {
        self.object.as_deref() == Some("response")
    }

    /// `None` if the ledger need not remember it. `is_whole`: the response was delivered with its whole report.
    pub(super) fn stored(&self, has_units: bool, is_whole: bool) -> Option<StoredResponse> {
        let id = self.id.as_ref()?;
        let object = self.object.as_deref().unwrap_or_default();
        let is_completion = object.starts_with("chat.completion") || object == "text_completion";
        let is_paid_at_creation = is_completion || self.is_openai_response() && !self.is_background;
        let access = match (self.is_read(), is_paid_at_creation) {
            (true, true) => has_units.then_some(Access::ReadOfPaid),
            (true, false) => has_units.then_some(Access::Read),
            (false, true) => (!is_completion && !(has_units && is_whole)).then_some(Access::Creation),
            (false, false) => {
                (self.is_openai_response() || has_units && !self.is_message).then_some(Access::Creation)
            }
        };
        Some(StoredResponse { key: super::hash(id), access: access?, is_by_customer: self.is_by_customer })
    }
}
