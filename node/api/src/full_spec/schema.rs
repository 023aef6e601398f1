//! In the OpenAPI document, a [`FullSpec`] extends the schemas `FunctionSpec` and `Protocol` under their released names.

use std::borrow::Cow;

use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use super::FullSpec;
use super::wire::{Additions, FullProtocol};
use crate::{FunctionSpec, Protocol};

impl PartialSchema for FullSpec {
    fn schema() -> RefOr<Schema> {
        let (RefOr::T(Schema::Object(mut spec)), RefOr::T(Schema::Object(additions))) =
            (FunctionSpec::schema(), Additions::schema())
        else {
            unreachable!("the schema of a struct is an object");
        };
        spec.properties.extend(additions.properties);
        Schema::Object(spec).into()
    }
}

impl ToSchema for FullSpec {
    fn name() -> Cow<'static, str> {
        FunctionSpec::name()
    }

    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        FunctionSpec::schemas(schemas);
        schemas.retain(|(name, _)| *name != Protocol::name());
        schemas.push((Protocol::name().into_owned(), FullProtocol::schema()));
    }
}
