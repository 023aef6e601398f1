//! `?allow=`: the consequences that a request names. Any change may have the parameter, so [`Caller`](crate::caller::Caller) reads it.

use muster_core::consequences::{Allowed, Consequence};
use muster_problem::ApiError;

pub(super) const PARAMETER: &str = "allow";

/// Describes the parameter, for the routes that can need it.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it is only described")]
pub(crate) struct AllowParam {
    /// The consequences that the change may have, separated by commas: `open`, `erase`, `replace` and `money`. With another one, it
    /// returns 409 `consequence_not_allowed`.
    allow: Option<String>,
}

pub(super) fn of(query: &str) -> Result<Allowed, ApiError> {
    let mut allowed = Allowed::default();
    for (_, list) in form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == PARAMETER) {
        for name in list.split(',').filter(|name| !name.is_empty()) {
            let known = Consequence::ALL.into_iter().find(|known| known.name() == name);
            let unknown = || {
                ApiError::invalid_query("`allow` may only list `open`, `erase`, `replace` and `money`".into())
            };
            allowed.0.insert(known.ok_or_else(unknown)?);
        }
    }
    Ok(allowed)
}
