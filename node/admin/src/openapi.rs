//! The OpenAPI document at `/openapi.json`.
//!
//! Each operation is described at its handler by `#[utoipa::path]`. This file adds what all operations have in common:
//! path parameters, authentication, headers, and the problem documents of failures. A handler names only the failures
//! that are special to it, by their status.

use utoipa::openapi::header::{Header, HeaderBuilder};
use utoipa::openapi::path::{Operation, Parameter, ParameterBuilder, ParameterIn, PathItem};
use utoipa::openapi::response::{Response, ResponseBuilder};
use utoipa::openapi::schema::{KnownFormat, Object, ObjectBuilder, SchemaFormat, Type};
use utoipa::openapi::security::{
    ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme,
};
use utoipa::openapi::{
    ComponentsBuilder, Content, ContentBuilder, Info, InfoBuilder, LicenseBuilder, OpenApi, OpenApiBuilder,
    Paths, Ref, RefOr, Required, Schema,
};
use utoipa::{PartialSchema, ToSchema};

/// The names of the security schemes, which are the ways to send an API key.
const KEY: &str = "key";
const KEY_IN_HEADER: &str = "key_in_header";
const KEY_AS_PASSWORD: &str = "key_as_password";
pub(super) const BYTES: &str = "application/octet-stream";
const LICENSE: &str = env!("CARGO_PKG_LICENSE");

/// The document without the operations of the router.
pub(super) fn base() -> OpenApi {
    let bearer = HttpBuilder::new()
        .scheme(HttpAuthScheme::Bearer)
        .bearer_format("mk_<id>_<secret>")
        .description(Some("An API key: `Authorization: Bearer mk_…`."))
        .build();
    let header = ApiKeyValue::with_description(
        "X-Muster-Key",
        "An API key. For invocations, `Authorization` then belongs to the function.",
    );
    let basic = HttpBuilder::new()
        .scheme(HttpAuthScheme::Basic)
        .description(Some("An API key as the password, with any user name."))
        .build();
    let mut schemas = vec![(muster_api::Problem::name().into_owned(), muster_api::Problem::schema())];
    muster_api::Problem::schemas(&mut schemas);
    let components = ComponentsBuilder::new()
        .schemas_from_iter(schemas)
        .security_scheme(KEY, SecurityScheme::Http(bearer))
        .security_scheme(KEY_IN_HEADER, SecurityScheme::ApiKey(ApiKey::Header(header)))
        .security_scheme(KEY_AS_PASSWORD, SecurityScheme::Http(basic))
        .build();
    OpenApiBuilder::new().info(info()).components(Some(components)).build()
}

fn info() -> Info {
    InfoBuilder::new()
        .title("Muster")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some(
            "Every node serves the whole API. Times are RFC 3339 in UTC. Durations are numbers with the unit in the \
             name. Unknown fields and query parameters are refused. An unsupported method returns 405 with `Allow`; \
             GET includes HEAD. docs/reference/http-api.md has more.",
        ))
        .license(Some(LicenseBuilder::new().name(LICENSE).identifier(Some(LICENSE)).build()))
        .build()
}

/// Completes the operations of the admin API.
pub(super) fn complete_admin(paths: &mut Paths) {
    for (path, item) in &mut paths.paths {
        let PathItem { get, put, post, delete, patch, .. } = item;
        if let Some(read) = get {
            complete_keyed(path, read, &[400, 401, 503], false);
            add_applied_header(read);
        }
        for change in [put, post, delete, patch].into_iter().flatten() {
            complete_keyed(path, change, &[400, 401, 403, 429, 503], false);
            add_applied_header(change);
            if path == "/v1/dry-run" || path == super::batches::RESULTS_PATH || path.contains("/exec") {
                continue;
            }
            let note = "Returns once the change is committed and applied on this node.";
            change.description = Some(match change.description.take() {
                Some(text) if !text.is_empty() => format!("{note}\n\n{text}"),
                _ => note.to_owned(),
            });
        }
    }
}

/// Declares that the operations of a path of the admin API need no key.
pub(super) fn open_to_all(paths: &mut Paths, path: &str) {
    let item = paths.paths.get_mut(path).expect("the path is described");
    for operation in item.get.iter_mut().chain(&mut item.post) {
        operation.security = Some(vec![SecurityRequirement::default()]);
    }
}

/// Completes the operations that need no key.
pub(super) fn complete_open(paths: &mut Paths) {
    for operation in paths.paths.values_mut().filter_map(|item| item.get.as_mut()) {
        operation.tags = Some(vec!["administration".to_owned()]);
        operation.security = Some(Vec::new());
    }
}

/// Completes an operation that needs a key.
pub(super) fn complete_keyed(path: &str, operation: &mut Operation, failures: &[u16], is_invocation: bool) {
    operation.tags = Some(vec![if is_invocation { "invocations" } else { "administration" }.to_owned()]);
    let ways = [KEY, KEY_IN_HEADER, KEY_AS_PASSWORD];
    let ways = ways.into_iter().map(|way| SecurityRequirement::new::<_, [String; 0], String>(way, []));
    // Public functions need no key.
    let none = is_invocation.then(SecurityRequirement::default);
    operation.security = Some(ways.chain(none).collect());
    let segments = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters = operation.parameters.take().unwrap_or_default();
    for parameter in &mut parameters {
        if let RefOr::T(Parameter { parameter_in: ParameterIn::Query, required, extensions, .. }) = parameter
            && *required == Required::False
        {
            // utoipa has no field for it.
            extensions.get_or_insert_default().insert("allowEmptyValue".into(), true.into());
        }
    }
    operation.parameters = Some(segments.map(path_parameter).chain(parameters).collect());
    let responses = &mut operation.responses.responses;
    let mut failures = failures.to_vec();
    if let Some(RefOr::T(body)) = &mut operation.request_body {
        // An empty body counts as `{}`.
        body.required = None;
        if let Some(content) = body.content.get_mut(BYTES) {
            *content = bytes().into();
        }
        failures.extend([408, 413]);
    }
    for status in failures {
        responses.entry(status.to_string()).or_insert_with(|| Response::new("").into());
    }
    for (status, response) in responses {
        if let Some(status) = status.parse::<u16>().ok().filter(|status| *status >= 400) {
            *response = failure(status, is_invocation).into();
        }
    }
}

/// The content of the type [`BYTES`].
pub(super) fn bytes() -> Content {
    let format = SchemaFormat::KnownFormat(KnownFormat::Binary);
    Content::new(Some(ObjectBuilder::new().schema_type(Type::String).format(Some(format))))
}

/// Merges the parts of structs with a flattened field. Otherwise a part that refuses unknown fields would refuse those of the others.
pub(super) fn merge_flattened(document: &mut OpenApi) {
    let Some(components) = &mut document.components else { return };
    let named = components.schemas.clone();
    for schema in components.schemas.values_mut() {
        if let RefOr::T(Schema::AllOf(all)) = schema
            && let [RefOr::Ref(flattened), own @ ..] = all.items.as_slice()
            && let Some((_, name)) = flattened.ref_location.rsplit_once('/')
            && let Some(RefOr::T(Schema::Object(flattened))) = named.get(name)
        {
            let mut merged = flattened.clone();
            merged.description.clone_from(&all.description);
            merged.additional_properties = None;
            if let [RefOr::T(Schema::Object(own))] = own {
                merged.properties.extend(own.properties.clone());
                merged.required.extend(own.required.clone());
            }
            *schema = Schema::Object(merged).into();
        }
    }
}

/// Names the fields of each struct variant, such as `ChangePutPlan`. openapi-python-client drops variants with nameless objects.
pub(super) fn name_variants(document: &mut OpenApi) {
    let Some(components) = &mut document.components else { return };
    let mut named = Vec::new();
    for (enumeration, schema) in &mut components.schemas {
        let RefOr::T(Schema::OneOf(variants)) = schema else { continue };
        for variant in &mut variants.items {
            let RefOr::T(Schema::Object(variant)) = variant else { continue };
            for (tag, fields) in &mut variant.properties {
                if matches!(fields, RefOr::T(Schema::Object(object)) if !object.properties.is_empty()) {
                    let words = tag.split('_').map(|word| word[..1].to_uppercase() + &word[1..]);
                    let name = format!("{enumeration}{}", words.collect::<String>());
                    let fields = std::mem::replace(fields, Ref::from_schema_name(&name).into());
                    named.push((name, fields));
                }
            }
        }
    }
    components.schemas.extend(named);
}

fn path_parameter(name: &str) -> RefOr<Parameter> {
    let text = ObjectBuilder::new().schema_type(Type::String).build();
    let parameter = ParameterBuilder::new().name(name).parameter_in(ParameterIn::Path);
    parameter.required(Required::True).schema(Some(Schema::Object(text))).build().into()
}

pub(super) fn header(of: Type, description: &str) -> Header {
    let schema: Object = ObjectBuilder::new().schema_type(of).build();
    HeaderBuilder::new().schema(Some(Schema::Object(schema))).description(Some(description)).build()
}

fn add_applied_header(operation: &mut Operation) {
    for (status, response) in &mut operation.responses.responses {
        if let RefOr::T(response) = response
            && status.starts_with('2')
        {
            let description = "The index of the last log entry that the responding node had applied.";
            response
                .headers
                .insert("Muster-Applied".to_owned(), RefOr::T(header(Type::Integer, description)));
        }
    }
}

fn failure(status: u16, is_invocation: bool) -> Response {
    let problem = ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build();
    let code = HeaderBuilder::new().schema(Some(Ref::from_schema_name("ErrorCode"))).build();
    let mut response = ResponseBuilder::new()
        .description(meaning(status, is_invocation))
        .header("Muster-Error-Code", code)
        .content(muster_api::PROBLEM_JSON, problem);
    if matches!(status, 429 | 503) {
        response = response.header("Retry-After", header(Type::Integer, "Seconds to wait before retrying."));
    }
    response.build()
}

fn meaning(status: u16, is_invocation: bool) -> &'static str {
    match (status, is_invocation) {
        (400, false) => "The request is malformed. The detail names the field, parameter or name at fault.",
        (400, true) => "The request is malformed, or its body is truncated.",
        (401, _) => "The key is missing, malformed, unknown, revoked or expired.",
        (403, false) => "The caller's account has no permission for this.",
        (403, true) => "The caller's account has no grant to invoke the function.",
        (404, false) => "The resource does not exist.",
        (404, true) => "The function does not exist.",
        (408, _) => "The request's body arrived too slowly.",
        (409, _) => "The request conflicts with the current state, or a limit is reached.",
        (413, _) => "The request's body is too large.",
        (415, _) => "The format of the request's body is not supported.",
        (422, _) => "An earlier request had the same idempotency key, but another path or body.",
        (429, false) => "There are too many changes, uploads or log readers at the moment.",
        (429, true) => "The queue is full, or a request limit or a budget is reached. The detail names it.",
        (502, _) => "The function broke the connection, sent an invalid response, or keeps failing to start.",
        (503, false) => "There is no quorum.",
        (503, true) => "There is no quorum or no capacity, or the usage could not be recorded.",
        (504, _) => "The function timed out.",
        (507, _) => "The disk of this node is nearly full.",
        _ => unreachable!("status {status} has no description: add one here"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    fn document() -> Value {
        serde_json::from_str(&super::super::DOCUMENT).unwrap()
    }

    /// Each operation with its method and path.
    fn operations(document: &Value) -> Vec<(&str, &str, &Value)> {
        let paths = document["paths"].as_object().unwrap();
        let each = paths.iter().flat_map(|(path, item)| {
            item.as_object().unwrap().iter().map(move |(method, op)| (method.as_str(), path.as_str(), op))
        });
        each.collect()
    }

    #[test]
    fn every_operation_is_described_completely() {
        let document = document();
        assert_eq!(document["openapi"], "3.1.0");
        let mut ids = BTreeSet::new();
        let mut invocations = 0;
        for (method, path, operation) in operations(&document) {
            let at = format!("{method} {path}");
            assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{at}: its id is not unique");
            let summary = operation["summary"].as_str().unwrap_or_default();
            assert!(summary.ends_with('.') && !summary.contains('\n'), "{at}: `{summary}` is no summary");
            let none = Vec::new();
            let parameters = operation["parameters"].as_array().unwrap_or(&none);
            let in_path: BTreeSet<&str> = parameters
                .iter()
                .filter(|parameter| parameter["in"] == "path")
                .map(|parameter| parameter["name"].as_str().unwrap())
                .collect();
            let wanted: BTreeSet<&str> =
                path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}')).collect();
            assert_eq!(in_path, wanted, "{at}");
            for parameter in parameters.iter().filter(|parameter| parameter["in"] == "query") {
                // The id of a tenant cannot be a segment of a path.
                let names_resource = path.ends_with("/tenant") && parameter["name"] == "tenant";
                assert!(
                    parameter["description"].is_string() && parameter["required"] == names_resource,
                    "{at}: {parameter}"
                );
            }
            let answers = operation["responses"].as_object().unwrap();
            assert!(
                answers.values().all(|answer| answer["description"] != ""),
                "{at}: an answer is not described"
            );
            let success = answers.iter().find(|(status, _)| status.starts_with('2') || *status == "default");
            let (_, success) = success.unwrap_or_else(|| panic!("{at}: no success is described"));
            let is_admin = path.starts_with("/v1/");
            assert_eq!(success["headers"].get("Muster-Applied").is_some(), is_admin, "{at}");
            let needs_key = !operation["security"].as_array().unwrap().is_empty();
            assert_eq!(answers.contains_key("401"), needs_key, "{at}");
            invocations += usize::from(path.starts_with("/function/"));
        }
        assert_eq!(invocations, 16, "eight methods, with and without a path after the function's name");
    }

    #[test]
    fn every_reference_resolves() {
        fn check(value: &Value, document: &Value, seen: &mut usize) {
            match value {
                Value::Object(fields) => {
                    if let Some(Value::String(target)) = fields.get("$ref") {
                        let pointer = target.strip_prefix('#').unwrap();
                        assert!(document.pointer(pointer).is_some(), "the document has no {target}");
                        *seen += 1;
                    }
                    fields.values().for_each(|field| check(field, document, seen));
                }
                Value::Array(items) => items.iter().for_each(|item| check(item, document, seen)),
                _ => {}
            }
        }
        let document = document();
        let mut seen = 0;
        check(&document, &document, &mut seen);
        assert!(seen > 50, "only {seen} references were found");
    }

    #[test]
    fn schemas_have_the_defaults_and_formats_of_the_types() {
        let document = document();
        let schemas = &document["components"]["schemas"];
        let spec = &schemas["FunctionSpec"];
        assert_eq!(spec["additionalProperties"], false);
        assert_eq!(spec["properties"]["timeout_ms"]["default"], 30_000);
        assert_eq!(spec.get("required"), None, "every field has a default or may be left out");
        assert_eq!(schemas["Scaling"]["properties"]["max"]["default"], 10);
        assert_eq!(schemas["Instance"]["properties"]["launched_at"]["format"], "date-time");
    }
}
