//! A template of AWS SAM.

use serde_json::Value;

use super::{Handler, Route, Schedule, Service, entries};

const PROPERTIES: &str =
    "CodeUri Handler Runtime MemorySize Timeout Environment Events Architectures Description FunctionName";

pub(super) fn read(file: &str, template: &Value) -> Service {
    let (mut service, common) =
        (Service { file: file.to_owned(), ..Service::default() }, &template["Globals"]["Function"]);
    service.note_others("Globals.", &template["Globals"], "Function");
    service.note_others("Globals.Function.", common, PROPERTIES);
    for (name, resource) in entries(&template["Resources"]) {
        let function = &resource["Properties"];
        if resource["Type"] != "AWS::Serverless::Function" {
            service.unused.push(format!("the resource {name}"));
            continue;
        }
        let own_or_common = |key: &str| function.get(key).unwrap_or(&common[key]);
        let text = |key| own_or_common(key).as_str().unwrap_or_default();
        let variables =
            [common, function].into_iter().flat_map(|of| entries(&of["Environment"]["Variables"]));
        let mut handler = Handler {
            name: name.clone(),
            directory: Vec::from_iter(text("CodeUri").split('/').filter(|part| !matches!(*part, "" | ".")))
                .join("/"),
            entry: text("Handler").trim_start_matches("./").to_owned(),
            runtime: text("Runtime").to_owned(),
            memory_mb: super::number(own_or_common("MemorySize")),
            timeout_s: super::number(own_or_common("Timeout")),
            variables: variables.map(|(name, value)| (name.clone(), with_default(value, template))).collect(),
            ..Handler::default()
        };
        service.note_others(&format!("{name}."), function, PROPERTIES);
        for (event, declared) in entries(&function["Events"]) {
            let unused = add_event(
                &mut handler,
                declared["Type"].as_str().unwrap_or_default(),
                &declared["Properties"],
                template,
            );
            service.unused.extend(unused.map(|why| format!("the event {event} of {name}{why}")));
        }
        service.handlers.push(handler);
    }
    service
}

/// Returns why it is left out.
fn add_event(handler: &mut Handler, kind: &str, event: &Value, template: &Value) -> Option<&'static str> {
    let text = |key: &str| event[key].as_str();
    match kind {
        "Api" | "HttpApi" if is_guarded(kind, event, template) => {
            return Some(", because Muster would not check who may send it");
        }
        "Api" | "HttpApi" if ["Method", "Path"].iter().any(|key| event[key].is_object()) => {
            return Some(", because its method or path is not known");
        }
        "Api" | "HttpApi" => handler.routes.push(Route {
            method: text("Method").unwrap_or("*").to_owned(),
            path: text("Path").filter(|path| *path != "$default").unwrap_or("{proxy*}").to_owned(),
            is_rest: kind == "Api" || text("PayloadFormatVersion") == Some("1.0"),
        }),
        "Schedule" | "ScheduleV2"
            if let Some(why) =
                ["Enabled", "State"].iter().find_map(|key| super::why_not_enabled(&event[key])) =>
        {
            return Some(why);
        }
        "Schedule" | "ScheduleV2" => handler.schedules.push(Schedule {
            expression: text("Schedule").or(text("ScheduleExpression")).unwrap_or_default().to_owned(),
            time_zone: text("ScheduleExpressionTimezone").map(str::to_owned),
            input: text("Input").and_then(|input| serde_json::from_str(input).ok()),
        }),
        _ => return Some(""),
    }
    None
}

/// Whether API Gateway may refuse some callers. In doubt, it does.
fn is_guarded(kind: &str, event: &Value, template: &Value) -> bool {
    let api = event.get("RestApiId").or(event.get("ApiId")).map(|id| {
        let name = id.as_str().or(referred(id)).unwrap_or_default();
        &template["Resources"][name]["Properties"]
    });
    let has_rules =
        |of: &Value| ["Auth", "DefinitionBody", "DefinitionUri"].iter().any(|key| of.get(key).is_some());
    let is_open = event["Auth"]["Authorizer"] == "NONE"
        && event["Auth"].as_object().is_some_and(|auth| auth.len() == 1);
    !is_open && [event, &template["Globals"][kind]].into_iter().chain(api).any(has_rules)
}

fn referred(value: &Value) -> Option<&str> {
    value["!Ref"].as_str().or(value["Ref"].as_str())
}

/// The default of the parameter that a value refers to.
fn with_default(value: &Value, template: &Value) -> Value {
    let parameter = referred(value).map(|name| &template["Parameters"][name]);
    let plain = parameter
        .filter(|it| it["NoEcho"].is_null() && !it["Type"].as_str().unwrap_or_default().starts_with("AWS::"));
    plain.and_then(|parameter| parameter.get("Default")).unwrap_or(value).clone()
}
