use muster_api::FunctionSpec;

use super::*;
use crate::function_file;
use crate::tests::folder;

struct Converted {
    spec: FunctionSpec,
    /// What is left out and the unused keys, a line each.
    unused: String,
    notes: String,
    /// Why it cannot be deployed with `--public`.
    refusal: Option<String>,
}

fn converted(files: &[(&str, &str)]) -> Converted {
    let dir = folder(files);
    let tree = Tree::read(dir.path()).unwrap();
    let service = read(&tree).unwrap().unwrap();
    let found = detect(&tree).unwrap().unwrap();
    let mut file = function_file::parse(&found.to_toml("a", ""), false).unwrap();
    file.spec.public = true;
    Converted {
        refusal: refuse_exposure(dir.path(), &file).err().map(|why| why.to_string()),
        spec: file.spec,
        unused: [service.skipped(&BTreeSet::new()), service.unused_keys].concat().join("\n"),
        notes: found.notes.join("\n"),
    }
}

/// Why an app with its own server cannot be deployed with `--public` beside these files.
fn server_refusal(files: &[(&str, &str)]) -> Option<String> {
    let dir = folder(files);
    let mut file = function_file::parse("name = 'a'\ncommand = ['uvicorn']", false).unwrap();
    file.spec.public = true;
    refuse_exposure(dir.path(), &file).err().map(|why| why.to_string())
}

/// `name`: what the refusal must name, or `None` if there must be none.
#[track_caller]
fn check_refusal(refusal: Option<String>, name: Option<&str>, input: &str) {
    assert_eq!(refusal.is_some(), name.is_some(), "{refusal:?}\n{input}");
    if let Some((message, name)) = refusal.zip(name) {
        assert!(message.contains(name) && message.contains("`public = true`"), "{message}\n{input}");
    }
}

fn from_sam(template: &str) -> Converted {
    converted(&[("template.yaml", template), ("app.py", "")])
}

fn from_framework(file: &str) -> Converted {
    converted(&[("serverless.yml", file), ("app.js", "")])
}

/// The start of a SAM function, up to its events.
const FUNCTION: &str =
    "Type: AWS::Serverless::Function, Properties: {Runtime: python3.11, Handler: app.handle";

#[derive(Debug, PartialEq)]
enum Access {
    Open,
    Closed,
}
use Access::{Closed, Open};

/// What the router's table says about `GET /orders`.
#[track_caller]
fn access(converted: &Converted) -> Access {
    let table = &converted.spec.env["LAMBDA_ROUTES"];
    let formats: Vec<_> = table.lines().filter_map(|line| line.strip_prefix("  GET /orders ")).collect();
    match formats[..] {
        ["closed"] => Closed,
        ["1.0" | "2.0"] => Open,
        _ => panic!("the route must be in the table once:\n{table}"),
    }
}

/// A template with the route `GET /orders`. `event` has further properties of it, and `api` those of the resource `Shop`.
fn sam_route(kind: &str, event: &str, api: &str, globals: &str) -> String {
    format!(
        "Parameters: {{Flag: {{Type: String, Default: false}}}}
Globals: {{{kind}: {{{globals}}}}}
Resources:
  Shop: {{Type: 'AWS::Serverless::{kind}', Properties: {{{api}}}}}
  Orders: {{{FUNCTION}, Events: {{Get: {{Type: {kind}, Properties: {{Path: /orders, Method: get, {event}}}}}}}}}}}"
    )
}

#[test]
fn a_sam_route_is_open_only_if_every_guard_of_its_api_is_lifted() {
    const BOTH: &str = "Auth: {DefaultAuthorizer: AWS_IAM, ApiKeyRequired: true}";
    const NONE: &str = "Auth: {Authorizer: NONE}";
    for (settings, event, expected) in [
        ("", "", Open),
        ("Auth: {Authorizers: {A: {}}, ApiKeyRequired: false}", "", Open),
        ("Auth: {DefaultAuthorizer: A}", "", Closed),
        ("Auth: {DefaultAuthorizer: A}", NONE, Open),
        (BOTH, NONE, Closed),
        (BOTH, "Auth: {ApiKeyRequired: false}", Closed),
        (BOTH, "Auth: {Authorizer: NONE, ApiKeyRequired: false}", Open),
        ("Auth: {DefaultAuthorizer: A, ResourcePolicy: {IpRangeWhitelist: [a]}}", NONE, Closed),
        ("Auth: {ApiKeyRequired: !Ref Flag}", "", Closed),
        ("Auth: {ApiKeyRequired: 'false'}", "", Closed),
        ("Auth: !If [Prod, {ApiKeyRequired: true}, {}]", NONE, Closed),
        ("", "Auth: {ApiKeyRequired: true}", Closed),
        ("", "Auth: {Authorizer: AWS_IAM}", Closed),
        ("", "Auth: {Authorizer: !If [Prod, A, NONE]}", Closed),
        ("", "Auth: {'Fn::If': [Prod, {Authorizer: A}, {}]}", Closed),
        ("", "Auth: {ResourcePolicy: {IpRangeWhitelist: [a]}}", Closed),
        ("EndpointConfiguration: REGIONAL", "", Open),
        ("EndpointConfiguration: {Type: EDGE}", "", Open),
        ("EndpointConfiguration: PRIVATE", "", Closed),
        ("EndpointConfiguration: {Type: !Ref Flag}", "", Closed),
        ("Domain: {DomainName: a}", "", Open),
        ("Domain: {MutualTlsAuthentication: {TruststoreUri: a}}", "", Closed),
        ("DefinitionUri: api.yaml", NONE, Closed),
    ] {
        for (kind, id) in [("Api", "RestApiId"), ("HttpApi", "ApiId")] {
            let on_shop = format!("{id}: !Ref Shop, {event}");
            for template in [
                sam_route(kind, &on_shop, settings, ""),
                sam_route(kind, &on_shop, "", settings),
                sam_route(kind, event, "", settings),
            ] {
                assert_eq!(access(&from_sam(&template)), expected, "{template}");
            }
        }
    }
}

#[test]
fn a_sam_route_has_the_guards_of_its_own_api() {
    const KEY: &str = "Auth: {ApiKeyRequired: true}";
    for (event, api, globals, expected) in [
        ("", KEY, "", Open),
        ("RestApiId: Shop", KEY, "", Closed),
        ("RestApiId: {Ref: Shop}", "Auth: {ApiKeyRequired: false}", KEY, Open),
        ("RestApiId: {Ref: Shop}", "Auth: {Authorizers: {}}", KEY, Closed),
        ("RestApiId: Shop", "EndpointConfiguration: EDGE", "EndpointConfiguration: PRIVATE", Open),
        ("RestApiId: !ImportValue Shared", "", "", Closed),
    ] {
        let template = sam_route("Api", event, api, globals);
        assert_eq!(access(&from_sam(&template)), expected, "{template}");
    }
}

#[test]
fn other_resources_may_guard_a_sam_route() {
    let with_policy = |api: &str| {
        let properties =
            format!("Path: /b, Method: get, Auth: {{ResourcePolicy: {{IpRangeWhitelist: [a]}}}}, {api}");
        format!("{FUNCTION}, Events: {{Get: {{Type: Api, Properties: {{{properties}}}}}}}}}")
    };
    for (resource, expected) in [(with_policy(""), Closed), (with_policy("RestApiId: Shop"), Open)] {
        let template = format!("{}\n  Other: {{{resource}}}", sam_route("Api", "", "", ""));
        assert_eq!(access(&from_sam(&template)), expected, "{template}");
    }
}

#[test]
fn an_openapi_body_guards_the_operations_that_have_security() {
    for (body, expected) in [
        ("{paths: {/orders: {get: {security: []}}}}", Open),
        ("{paths: {/orders: {post: {security: [{key: []}]}}, /admin: {get: {security: [{key: []}]}}}}", Open),
        ("{paths: {/orders: {get: {security: [{key: []}]}}}}", Closed),
        (
            "{paths: {/orders: {x-amazon-apigateway-any-method: {x-amazon-apigateway-auth: {type: AWS_IAM}}}}}",
            Closed,
        ),
        ("{security: [{key: []}]}", Closed),
        ("{definitions: {Trade: {properties: {security: {type: string}}}}}", Open),
        ("{components: {schemas: {Trade: {properties: {security: {type: string}}}}}}", Open),
        ("{paths: {/orders: {get: {responses: {200: {example: {security: AAPL}}}}}}}", Open),
        ("{x-amazon-apigateway-endpoint-configuration: {disableExecuteApiEndpoint: true}}", Open),
        ("{x-amazon-apigateway-endpoint-configuration: {vpcEndpointIds: [a]}}", Closed),
        ("{x-amazon-apigateway-novel: 1}", Closed),
        ("{x-amazon-apigateway-policy: {Statement: []}}", Closed),
        ("{'Fn::Transform': {Name: 'AWS::Include'}}", Closed),
    ] {
        let event = "RestApiId: Shop, Auth: {Authorizer: NONE}";
        let template = sam_route("Api", event, &format!("DefinitionBody: {body}"), "");
        let converted = from_sam(&template);
        assert_eq!(access(&converted), expected, "{body}");
        assert!(expected == Closed || converted.refusal.is_none(), "{body}");
    }
}

#[test]
fn a_function_url_is_named_and_gets_no_route() {
    let sam =
        from_sam(&format!("Resources: {{A: {{{FUNCTION}, FunctionUrlConfig: {{AuthType: AWS_IAM}}}}}}}}"));
    assert_eq!(sam.spec.env["LAMBDA_ROUTES"], "A . app.handle\n");
    assert_eq!(sam.unused, "Resources.A.Properties (FunctionUrlConfig)");
    check_refusal(sam.refusal, None, "FunctionUrlConfig");
    let framework = from_framework("functions: {a: {handler: app.handle, url: {authorizer: aws_iam}}}");
    assert_eq!(framework.spec.env["LAMBDA_ROUTES"], "a . app.handle\n");
    assert_eq!(framework.unused, "functions.a (url)");
    check_refusal(framework.refusal, None, "url");
}

#[test]
fn a_route_of_the_framework_is_open_only_without_guards() {
    const POLICY: &str = "provider: {apiGateway: {resourcePolicy: [{Effect: Deny}]}}";
    for (kind, event, rest_of_file, expected) in [
        ("http", "", "", Open),
        ("http", "private: false", "", Open),
        ("http", "private: '${self:custom.key}'", "custom: {key: false}", Open),
        ("http", "private: '${self:custom.key}'", "custom: {key: true}", Closed),
        ("http", "private: '${env:KEY}'", "", Closed),
        ("http", "private: '${opt:key, \"false\"}'", "", Closed),
        ("http", "private: '${self:custom.${opt:stage, \"dev\"}}'", "custom: {dev: false}", Closed),
        (
            "http",
            "private: '${self:custom.${self:provider.stage}}'",
            "custom: {dev: false}\nprovider: {stage: dev}",
            Closed,
        ),
        ("http", "", "provider: {endpointType: '${opt:type, \"edge\"}'}", Closed),
        ("http", "authorizer: aws_iam", "", Closed),
        ("httpApi", "authorizer: {name: jwt}", "", Closed),
        ("http", "", POLICY, Closed),
        ("httpApi", "", POLICY, Open),
        ("http", "", "provider: {resourcePolicy: [{Effect: Deny}]}", Closed),
        ("http", "", "provider: {apiGateway: '${file(gateway.yml)}'}", Closed),
        ("http", "", "provider: {apiGateway: {restApiId: shared}}", Closed),
        ("http", "", "provider: {apiGateway: {apiKeys: [a]}, endpointType: regional}", Open),
        ("http", "", "provider: {endpointType: private}", Closed),
        ("http", "novel: 1", "", Closed),
    ] {
        let events = format!("[{{{kind}: {{method: get, path: orders, {event}}}}}]");
        let file = format!("functions: {{a: {{handler: app.handle, events: {events}}}}}\n{rest_of_file}");
        assert_eq!(access(&from_framework(&file)), expected, "{file}");
    }
}

#[test]
fn a_wildcard_does_not_get_the_requests_of_a_guarded_route() {
    let with_guard = |path: &str| {
        let events = format!("[{{http: 'ANY {{all+}}'}}, {{http: {{path: '{path}', private: true}}}}]");
        from_framework(&format!("functions: {{a: {{handler: app.handle, events: {events}}}}}"))
    };
    let known = with_guard("admin");
    assert_eq!(known.spec.env["LAMBDA_ROUTES"], "  ANY /admin closed\na . app.handle\n  ANY /{all+} 1.0\n");
    check_refusal(known.refusal, None, "admin");
    check_refusal(with_guard("${env:ADMIN}").refusal, Some("functions.a.events[1].http.private"), "ADMIN");
}

#[test]
fn public_is_refused_if_the_function_would_serve_a_guarded_route() {
    let router = |routes: &str| {
        format!("command = ['muster_routes.handle']\nenv.LAMBDA_ROUTES = \"Orders . app.handle\\n{routes}\"")
    };
    let guarded = sam_route("Api", "Auth: {ApiKeyRequired: true}", "", "");
    let open = sam_route("Api", "", "", "");
    let server = "command = ['uvicorn']".to_owned();
    for (template, settings, is_exposed) in [
        (&guarded, server.clone(), true),
        (&open, server, false),
        (&guarded, router("  GET /orders 1.0"), true),
        (&guarded, router("  ANY /{proxy+} 1.0"), true),
        (&guarded, router("  ANY /{proxy+} 1.0\\n  GET /orders closed"), false),
        (&guarded, router("  POST /orders 1.0\\n  GET /users/{id} 1.0"), false),
    ] {
        let private = format!("name = 'a'\npublic = false\n{settings}");
        let public = private.replace("public = false", "public = true");
        let dir = folder(&[
            ("template.yaml", template),
            ("app.py", ""),
            ("private.toml", &private),
            ("public.toml", &public),
        ]);
        let read_file = |name: &str| function_file::read(&dir.path().join(name), false).unwrap();

        let mut file = read_file("private.toml");
        assert!(refuse_exposure(dir.path(), &file).is_ok(), "{settings}");
        file.spec.public = true;
        assert_eq!(refuse_exposure(dir.path(), &file).is_err(), is_exposed, "{settings}");

        let file = read_file("public.toml");
        assert!(refuse_exposure(dir.path(), &file).is_ok(), "{settings}");
        assert_eq!(exposure_warning(dir.path(), &file.spec).is_some(), is_exposed, "{settings}");
    }
}

#[test]
fn the_table_tells_an_http_api_from_a_rest_api() {
    for (kind, event, format) in
        [("Api", "", "1.0"), ("HttpApi", "", "2.0"), ("HttpApi", "PayloadFormatVersion: '1.0'", "1.0-http")]
    {
        let table = &from_sam(&sam_route(kind, event, "", "")).spec.env["LAMBDA_ROUTES"];
        assert_eq!(*table, format!("Orders . app.handle\n  GET /orders {format}\n"));
    }
}

#[test]
fn an_operation_is_closed_by_its_own_security_or_that_of_its_document() {
    const KEY: &str = "{get: {security: [{key: []}]}}";
    const LIFTED: &str = "{get: {security: []}}";
    const PLAIN: &str = "{get: {}}";
    for (default, own, other, expected, closes_other) in [
        ("[]", PLAIN, PLAIN, Open, false),
        ("[]", PLAIN, KEY, Open, true),
        ("[]", "{}", KEY, Closed, true),
        ("[{key: []}]", LIFTED, PLAIN, Open, true),
        ("[{key: []}]", PLAIN, LIFTED, Closed, false),
        ("[{key: []}]", KEY, LIFTED, Closed, false),
    ] {
        let document = format!("{{security: {default}, paths: {{/orders: {own}, '/{{page}}': {other}}}}}");
        for definition in [
            format!("DefinitionBody: {document}"),
            "DefinitionUri: api.yaml".to_owned(),
            "DefinitionBody: {'Fn::Transform': {Name: 'AWS::Include', Parameters: {Location: ./api.yaml}}}"
                .to_owned(),
        ] {
            let template = sam_route("Api", "RestApiId: Shop", &definition, "");
            let converted =
                converted(&[("template.yaml", &template), ("api.yaml", &document), ("app.py", "")]);
            assert_eq!(access(&converted), expected, "{definition} {document}");
            let table = &converted.spec.env["LAMBDA_ROUTES"];
            assert_eq!(table.contains("GET /{page} closed"), closes_other, "{definition} {document}");
            check_refusal(converted.refusal, None, &document);
        }
    }
}

#[test]
fn an_operation_without_an_event_has_the_guards_of_its_api() {
    let api =
        "Auth: {DefaultAuthorizer: A}, DefinitionBody: {paths: {/admin: {get: {}}, /orders: {get: {}}}}";
    let converted = from_sam(&sam_route("Api", "RestApiId: Shop, Auth: {Authorizer: NONE}", api, ""));
    assert_eq!(
        converted.spec.env["LAMBDA_ROUTES"],
        "  GET /admin closed\nOrders . app.handle\n  GET /orders 1.0\n"
    );
    check_refusal(converted.refusal, None, api);
}

#[test]
fn a_guarded_route_in_plain_cloudformation_is_closed() {
    const ROUTE: &str = "Type: AWS::ApiGatewayV2::Route, Properties: {ApiId: !Ref A";
    const METHOD: &str = "Type: AWS::ApiGateway::Method, Properties: {HttpMethod: GET";
    const SEGMENTS: &str = "
    Admin: {Type: AWS::ApiGateway::Resource, Properties: {PathPart: admin, ParentId: !GetAtt A.RootResourceId}}
    Users: {Type: AWS::ApiGateway::Resource, Properties: {PathPart: users, ParentId: !Ref Admin}}";
    const UNPLACED: Option<&str> = Some("Resources.Plain.Properties.AuthorizationType");
    for (start, properties, is_closed, name) in [
        (ROUTE, "RouteKey: GET /admin/users, AuthorizationType: NONE", false, None),
        (ROUTE, "RouteKey: GET /admin/users, AuthorizationType: AWS_IAM", true, None),
        (ROUTE, "RouteKey: !Ref Key, AuthorizationType: AWS_IAM", false, UNPLACED),
        (METHOD, "ResourceId: !Ref Users, AuthorizationType: NONE", false, None),
        (METHOD, "ResourceId: !Ref Users, AuthorizationType: NONE, ApiKeyRequired: true", true, None),
        (METHOD, "ResourceId: !Ref Users, AuthorizationType: AWS_IAM", true, None),
        (METHOD, "ResourceId: !ImportValue Users, AuthorizationType: AWS_IAM", false, UNPLACED),
    ] {
        let resources = format!("{SEGMENTS}\n    Plain: {{{start}, {properties}}}}}");
        let template =
            format!("Resources:{resources}\n    F: {{{FUNCTION}, Events: {{All: {{Type: HttpApi}}}}}}}}");
        let file = format!(
            "functions: {{f: {{handler: app.handle, events: [{{httpApi: '*'}}]}}}}\nresources:\n  Resources:{resources}"
        );
        for converted in [from_sam(&template), from_framework(&file)] {
            let table = &converted.spec.env["LAMBDA_ROUTES"];
            assert_eq!(table.contains("  GET /admin/users closed\n"), is_closed, "{properties}\n{table}");
            assert!(table.contains("  ANY /{proxy*} 2.0\n"), "{properties}\n{table}");
            check_refusal(converted.refusal, name, properties);
        }
    }
}

#[test]
fn a_route_that_another_stage_guards_is_not_open() {
    for (condition, guarded_path, is_open) in [
        ("Prod", "/orders", false),
        ("Prod", "/{proxy+}", false),
        ("Prod", "/admin", true),
        ("Dev", "/{proxy+}", true),
    ] {
        let guarded = format!("{{Path: '{guarded_path}', Method: get, Auth: {{Authorizer: AWS_IAM}}}}");
        let converted = from_sam(&format!(
            "Parameters: {{Stage: {{Type: String, Default: dev}}}}
Conditions: {{Dev: !Equals [!Ref Stage, dev], Prod: !Not [!Condition Dev]}}
Resources:
  A: {{Condition: Dev, {FUNCTION}, Events: {{Get: {{Type: Api, Properties: {{Path: /orders, Method: get}}}}}}}}}}
  B: {{Condition: {condition}, {FUNCTION}, Events: {{Get: {{Type: Api, Properties: {guarded}}}}}}}}}"
        ));
        let table = &converted.spec.env["LAMBDA_ROUTES"];
        assert!(table.contains(&format!("GET {guarded_path} closed")), "{table}");
        assert_eq!(table.contains("GET /orders 1.0"), is_open, "{table}");
        assert_eq!(converted.unused.contains("another API or stage guards it"), !is_open, "{table}");
        check_refusal(converted.refusal, None, table);
    }
}

#[test]
fn public_is_refused_for_what_is_not_understood_in_a_service() {
    const PARTS: &str = "
table: {Resources: {Table: {Type: AWS::DynamoDB::Table}}}
policy: {extensions: {ApiGatewayRestApi: {Properties: {Policy: a}}}}
events: [{http: GET about}]
domain: {customDomain: {domainName: a}}
firewall: {associateWaf: {name: a}}";
    for (function, rest_of_file, name) in [
        ("{}", "provider: {name: aws, httpApi: {cors: true}, logs: {restApi: true}}", None),
        ("{}", "resources: ['${file(./parts.yml):table}']", None),
        ("{}", "resources: ['${file(parts.yml):policy}']", Some("ApiGatewayRestApi.Properties.Policy")),
        ("{}", "resources: '${file(missing.yml)}'", Some("resources")),
        ("{}", "resources: {extensions: '${file(api.js):all}'}", Some("resources.extensions")),
        ("{}", "resources: {extensions: {ALogGroup: {Properties: {RetentionInDays: 1}}}}", None),
        (
            "{}",
            "resources: {extensions: {ApiGatewayMethodAGet: {Properties: {ApiKeyRequired: true}}}}",
            Some("ApiKeyRequired"),
        ),
        ("{}", "custom: '${file(parts.yml):domain}'", None),
        ("{}", "custom: '${file(parts.yml):firewall}'", Some("custom.associateWaf")),
        ("{}", "custom: '${file(missing.yml)}'", Some("custom")),
        ("{}", "custom: {customDomain: {tlsTruststoreUri: a}}", Some("tlsTruststoreUri")),
        ("{}", "plugins: [serverless-offline, serverless-domain-manager]", None),
        (
            "{}",
            "plugins: [serverless-basic-authentication]",
            Some("plugins[serverless-basic-authentication]"),
        ),
        ("{events: '${file(parts.yml):events}'}", "", None),
        ("{events: '${file(missing.yml)}'}", "", Some("functions[1].b.events")),
        ("{events: [{http: '${self:custom.event}'}]}", "", Some("b.events[0].http")),
        ("'${file(missing.yml)}'", "", Some("functions[1].b")),
        ("{events: [{http: {path: a, cors: true}}]}", "", None),
        ("{events: [{http: {path: a}, private: true}]}", "", Some("b.events[0].private")),
        ("{events: [{http: {path: a}}], private: true}", "", Some("b.private")),
        ("{events: [{alb: {conditions: {path: /a}}}]}", "", None),
        ("{events: [{alb: {listenerArn: !Ref Listener}}]}", "", None),
        ("{events: [{alb: {listenerArn: !ImportValue Internal}}]}", "", Some("alb.listenerArn")),
        ("{events: [{alb: {conditions: {ip: [192.0.2.0/24]}}}]}", "", Some("alb.conditions.ip")),
        ("{events: [{alb: {authorizer: staff}}]}", "", Some("alb.authorizer")),
    ] {
        let file = format!(
            "functions: [{{a: {{handler: app.handle, events: [{{http: 'GET {{page}}'}}]}}}}, {{b: {function}}}]\n{rest_of_file}"
        );
        let files = [("serverless.yml", file.as_str()), ("parts.yml", PARTS), ("app.js", "")];
        let converted = converted(&files);
        assert!(converted.spec.env["LAMBDA_ROUTES"].contains("  GET /{page} 1.0\n"), "{file}");
        check_refusal(converted.refusal, name, &file);
        check_refusal(server_refusal(&files), name, &file);
    }
}

#[test]
fn public_is_refused_for_what_is_not_understood_in_a_template() {
    const RULE: &str = "Rule: {Type: AWS::ElasticLoadBalancingV2::ListenerRule, Properties:";
    for (resource, name) in [
        ("Table: {Type: AWS::DynamoDB::Table, Condition: Prod}", None),
        ("Stage: {Type: AWS::ApiGateway::Stage, Properties: {AccessLogSetting: {Format: a}}}", None),
        ("Domain: {Type: AWS::ApiGatewayV2::DomainName, Properties: {DomainName: a}}", None),
        (
            "Domain: {Type: AWS::ApiGatewayV2::DomainName, Properties: {MutualTlsAuthentication: a}}",
            Some("MutualTls"),
        ),
        ("Firewall: {Type: AWS::WAFv2::WebACLAssociation}", Some("Resources.Firewall")),
        ("C: {Type: AWS::CloudFront::Distribution, Properties: {DistributionConfig: {Enabled: true}}}", None),
        (
            "C: {Type: AWS::CloudFront::Distribution, Properties: {DistributionConfig: {WebACLId: a}}}",
            Some("WebACLId"),
        ),
        ("Nested: {Type: AWS::Serverless::Application}", Some("Resources.Nested")),
        ("'Fn::Transform': {Name: 'AWS::Include'}", Some("Resources.Fn::Transform")),
        ("F: {Type: AWS::Serverless::Function, Properties: {Events: !If [Prod, a, b]}}", Some("Events.!If")),
        (
            "F: {Type: AWS::Serverless::Function, Properties: {Auth: {Authorizer: A}}}",
            Some("F.Properties.Auth"),
        ),
        ("A: {Type: AWS::Serverless::Api, Properties: {DefinitionUri: 's3://a/b'}}", Some("DefinitionUri")),
        ("A: {Type: AWS::Serverless::Api, Properties: {Novel: false}}", Some("A.Properties.Novel")),
        (
            "A: {Type: AWS::Serverless::Api, Properties: {Cors: a, Domain: {DomainName: a}, AccessLogSetting: a}}",
            None,
        ),
        (format!("{RULE} {{Conditions: [{{Field: path-pattern}}]}}}}").as_str(), None),
        (format!("{RULE} {{Conditions: [{{Field: source-ip}}]}}}}").as_str(), Some("Conditions[0].Field")),
    ] {
        let template = format!("{}\n  {resource}", sam_route("Api", "", "", ""));
        let converted = from_sam(&template);
        assert_eq!(access(&converted), Open, "{template}");
        check_refusal(converted.refusal, name, &template);
        check_refusal(server_refusal(&[("template.yaml", &template)]), name, &template);
    }
}

#[test]
fn public_is_refused_for_a_server_behind_a_guard_of_an_api_without_events() {
    for (properties, name) in [
        ("Auth: {ApiKeyRequired: false}", None),
        ("Auth: {ApiKeyRequired: true}", Some("ApiKeyRequired")),
        ("Auth: {DefaultAuthorizer: AWS_IAM}", Some("DefaultAuthorizer")),
        ("Auth: {ResourcePolicy: {IpRangeWhitelist: [192.0.2.0/24]}}", Some("ResourcePolicy")),
        ("EndpointConfiguration: {Type: REGIONAL}", None),
        ("EndpointConfiguration: {Type: PRIVATE}", Some("EndpointConfiguration.Type")),
        ("DefinitionBody: {paths: {/a: {get: {x-amazon-apigateway-integration: {type: aws_proxy}}}}}", None),
        ("DefinitionBody: {paths: {/a: {get: {x-amazon-apigateway-auth: {type: AWS_IAM}}}}}", Some("GET /a")),
        ("DefinitionUri: open.yaml", None),
        ("DefinitionUri: guarded.yaml", Some("GET /a")),
        ("Models: {Login: {properties: {AuthType: {type: string}}}}", None),
    ] {
        let template =
            format!("Resources: {{A: {{Type: AWS::Serverless::Api, Properties: {{{properties}}}}}}}");
        let files = [
            ("template.yaml", template.as_str()),
            ("open.yaml", "paths: {/a: {get: {}}}"),
            ("guarded.yaml", "security: [{key: []}]\npaths: {/a: {get: {}}}"),
        ];
        check_refusal(server_refusal(&files), name, properties);
    }
}

#[test]
fn public_is_refused_for_a_server_behind_any_guard_or_an_unreadable_file() {
    const JSON: &str = r#"{"functions": {"a": {"events": [{"http": {"path": "a", "private": true}}]}}}"#;
    let sam = |properties: &str| format!("Resources: {{A: {{{FUNCTION}, {properties}}}}}}}");
    let framework = |settings: &str| format!("functions: {{a: {{handler: app.handle, {settings}}}}}");
    let padding = format!("Description: {}", "a".repeat(600_000));
    for (file, text, name) in [
        ("template.yaml", sam("FunctionUrlConfig: {AuthType: NONE}"), None),
        ("template.yaml", sam("FunctionUrlConfig: {AuthType: AWS_IAM}"), Some("AuthType")),
        ("template.yaml", sam("FunctionUrlConfig: {AuthType: NONE}") + "\n" + &padding, None),
        ("template.yaml", sam("FunctionUrlConfig: {AuthType: AWS_IAM}") + "\n" + &padding, Some("AuthType")),
        ("template.yaml", sam("Timeout: 3, Timeout: 9"), Some("cannot be read")),
        ("template.yaml", "{% of another tool".to_owned(), None),
        ("template.yaml", sam("Environment: {Variables: {AuthType: jwt}}"), None),
        ("serverless.json", JSON.to_owned(), Some("ANY /a")),
        (
            "serverless.ts",
            "import a from './a';\nexport default {functions: {a}};".to_owned(),
            Some("serverless.ts"),
        ),
        (
            "serverless.js",
            "module.exports = {events: [{http: {authorizer}}]};".to_owned(),
            Some("serverless.js"),
        ),
        ("serverless.yml", framework("url: true"), None),
        ("serverless.yml", framework("url: {authorizer: aws_iam}"), Some("url.authorizer")),
        ("serverless.yml", framework("events: [{websocket: $connect}]"), None),
        ("serverless.yml", framework("events: [{websocket: {authorizer: a}}]"), Some("websocket.authorizer")),
    ] {
        for ignored in ["", file] {
            let refusal = server_refusal(&[(file, &text), (".musterignore", ignored)]);
            check_refusal(refusal, name, text.lines().next().unwrap());
        }
    }
}

#[test]
fn a_handler_may_have_the_name_of_a_script() {
    for (handler, name) in [("serverless.handle", None), ("app.handle", Some("serverless.js"))] {
        let file = format!("functions: {{a: {{handler: {handler}}}}}");
        let converted = converted(&[("serverless.yml", &file), ("serverless.js", ""), ("app.js", "")]);
        check_refusal(converted.refusal, name, &file);
    }
}

#[test]
fn every_unused_key_of_a_template_is_named() {
    let template = "
Transform: AWS::Serverless-2016-10-31
Description: hunter2
Parameters: {Seconds: {Type: Number, Default: 9, MaxValue: 10}}
Globals: {Function: {Timeout: !Ref Seconds, Environment: {Variables: {A: b}, Novel: 1}}}
Resources:
  Table: {Type: AWS::DynamoDB::Table, Properties: {TableName: hunter2}}
  A:
    Type: AWS::Serverless::Function
    DependsOn: Table
    Properties:
      Runtime: python3.11
      Handler: app.handle
      MemorySize: !FindInMap [a, b, c]
      VpcConfig: {SubnetIds: [a]}
      Events:
        Get: {Type: Api, Properties: {Path: /, Method: get, RequestModel: {Required: true}}}
        Tick: {Type: ScheduleV2, Properties: {ScheduleExpression: rate(1 day), EndDate: a, Input: !Sub b}}";
    let converted = from_sam(template);
    assert_eq!(converted.spec.timeout_ms, 9000);
    let expected = [
        "Description",
        "Globals.Function.Environment (Novel)",
        "Parameters.Seconds (MaxValue)",
        "Resources (Table)",
        "Resources.A (DependsOn)",
        "Resources.A.Properties (MemorySize, VpcConfig)",
        "Resources.A.Properties.Events.Get.Properties (RequestModel)",
        "Resources.A.Properties.Events.Tick.Properties (EndDate, Input)",
    ];
    assert_eq!(converted.unused, expected.join("\n"));
}

#[test]
fn every_unused_key_of_a_service_is_named() {
    let file = "
custom: {path: orders, other: hunter2}
provider: {name: aws, runtime: nodejs20.x, region: a}
functions:
  a:
    handler: app.handle
    environment: ${file(env.yml)}
    events:
      - http: {method: get, path: '${self:custom.path}', cors: {origin: a}}
      - schedule: {rate: [rate(1 day)], input: {any: {thing: 1}}, inputPath: a}
      - ${file(event.yml)}";
    let expected = [
        "custom (other)",
        "functions.a (environment)",
        "functions.a.events[0].http (cors)",
        "functions.a.events[1].schedule (inputPath)",
        "functions.a.events[2]",
        "provider (region)",
    ];
    assert_eq!(from_framework(file).unused, expected.join("\n"));
    assert_eq!(from_framework("functions: {a: {handler: app.handle, events: [{http: GET a}]}}").unused, "");
}

#[test]
fn only_what_has_a_true_condition_is_deployed() {
    const CONDITIONS: &str = "
Parameters: {Stage: {Type: String, Default: dev}}
Conditions:
  Dev: !Equals [!Ref Stage, dev]
  Prod: {'Fn::Not': [{Condition: Dev}]}
  East: !Equals [!Ref 'AWS::Region', us-east-1]
  DevOrEast: !Or [!Condition East, !Condition Dev]
  DevAndEast: !And [!Condition East, !Condition Dev]
  ProdAndEast: !And [!Condition East, !Condition Prod]
  Circle: !Not [!Condition Circle]";
    for (condition, problem) in [
        ("Dev", None),
        ("DevOrEast", None),
        ("Prod", Some("is false")),
        ("ProdAndEast", Some("is false")),
        ("DevAndEast", Some("cannot be evaluated")),
        ("Circle", Some("cannot be evaluated")),
        ("Missing", Some("cannot be evaluated")),
    ] {
        let line = format!("Condition: {condition},");
        for (of_function, of_events) in [(line.as_str(), ""), ("", line.as_str())] {
            let converted = from_sam(&format!(
                "{CONDITIONS}
Resources:
  Always: {{{FUNCTION}}}}}
  Maybe: {{{of_function} {FUNCTION}, Events: {{
    Get: {{{of_events} Type: Api, Properties: {{Path: /orders, Method: get}}}},
    Tick: {{{of_events} Type: Schedule, Properties: {{Schedule: rate(1 day)}}}}}}}}}}"
            ));
            let table = &converted.spec.env["LAMBDA_ROUTES"];
            assert_eq!(table.contains("/orders"), problem.is_none(), "{condition}");
            assert_eq!(table.contains("Maybe"), problem.is_none() || of_function.is_empty(), "{condition}");
            assert_eq!(converted.spec.schedules.is_empty(), problem.is_some(), "{condition}");
            if let Some(problem) = problem {
                let reason = format!("Maybe, because the condition {condition} {problem}");
                assert!(converted.unused.contains(&reason), "{}", converted.unused);
            }
        }
    }
}

#[test]
fn a_function_of_the_framework_may_have_a_condition() {
    for (stage, schedules) in [("prod", 1), ("dev", 0), ("${env:STAGE}", 0)] {
        let converted = from_framework(&format!(
            "provider: {{stage: '{stage}'}}
resources: {{Conditions: {{Prod: !Equals ['${{self:provider.stage}}', prod]}}}}
functions:
  always: {{handler: app.handle}}
  maybe: {{handler: app.handle, condition: Prod, events: [{{schedule: rate(1 day)}}]}}"
        ));
        assert_eq!(converted.spec.schedules.len(), schedules, "{stage}");
        assert_eq!(converted.unused.contains("the function maybe"), schedules == 0, "{stage}");
    }
}

#[test]
fn a_sam_schedule_runs_only_if_it_is_known_to_be_enabled() {
    for (switch, reason) in [
        ("Enabled: true", ""),
        ("State: ENABLED", ""),
        ("Enabled: false", "it is disabled"),
        ("State: DISABLED", "it is disabled"),
        ("State: !If [Prod, ENABLED, DISABLED]", "it is not known whether it is enabled"),
    ] {
        let event = format!("{{Type: Schedule, Properties: {{Schedule: rate(1 day), {switch}}}}}");
        let converted = from_sam(&format!("Resources: {{A: {{{FUNCTION}, Events: {{Tick: {event}}}}}}}}}"));
        assert_eq!(converted.spec.schedules.len(), usize::from(reason.is_empty()), "{switch}");
        assert_eq!(converted.unused.trim_start_matches("the event Tick of A, because "), reason);
    }
}

#[test]
fn an_sdk_that_only_lambda_provides_gets_a_warning() {
    const V3: &str = "import { S3 } from '@aws-sdk/client-s3';";
    const LISTED: &str = r#"{"dependencies": {"@aws-sdk/client-s3": "3"}}"#;
    for (code, manifest, missing) in [
        (("api/app.js", "const aws = require('aws-sdk');"), ("package.json", "{}"), Some("aws-sdk")),
        (("api/app.js", "require(\"aws-sdk/clients/s3\")"), ("package.json", LISTED), Some("aws-sdk")),
        (("api/app.mjs", V3), ("other/package.json", LISTED), Some("@aws-sdk/client-s3")),
        (
            ("api/app.js", "require('aws-sdk')"),
            ("package.json", r#"{"devDependencies": {"aws-sdk": "2"}}"#),
            Some("aws-sdk"),
        ),
        (("api/app.mjs", V3), ("package.json", LISTED), None),
        (("api/app.mjs", V3), ("api/package.json", LISTED), None),
        (("api/app.js", "require('aws-sdk-mock')"), ("package.json", "{}"), None),
        (("api/app.py", "import os, boto3"), ("api/requirements.txt", "requests"), Some("boto3")),
        (("api/app.py", "import boto3"), ("api/requirements.txt", "boto3==1"), None),
    ] {
        let (path, _) = code;
        let runtime = if path.ends_with(".py") { "python3.11" } else { "nodejs20.x" };
        let properties = format!("{{CodeUri: api, Handler: app.handle, Runtime: {runtime}}}");
        let template =
            format!("Resources: {{A: {{Type: AWS::Serverless::Function, Properties: {properties}}}}}");
        let notes = converted(&[("template.yaml", &template), code, manifest]).notes;
        assert_eq!(
            super::super::capture("Lambda provides (.*), but", &notes),
            missing,
            "{code:?} {manifest:?}"
        );
    }
}

#[test]
fn a_service_keeps_its_open_routes_and_names_the_rest() {
    let file = "service: shop\ncustom: {table: '${self:service}-${opt:stage, \"dev\"}'}\nresources: {}\n\
        provider: {name: aws, runtime: python3.11, timeout: '9', environment: {TABLE: '${self:custom.table}', KEY: '${ssm:key}'}}\n\
        functions:\n  get: {handler: api/users.get, events: [{http: 'GET users/{id}'}, {httpApi: '*'}, {sqs: a}]}\n  \
        admin: {handler: api/users.admin, events: [{http: {path: admin, method: post, private: true}}]}\n  \
        clean: {handler: api/users.clean, memorySize: 512, events: [{schedule: rate(2 days)}]}\n  \
        other: {handler: main, runtime: java21}";
    let Converted { spec, unused, .. } = converted(&[("serverless.yml", file), ("api/users.py", "")]);
    let routes = "  POST /admin closed\nadmin . api/users.admin\nclean . api/users.clean\nget . api/users.get\n  GET /users/{id} 1.0\n  ANY /{proxy*} 2.0\n";
    assert_eq!(spec.env["LAMBDA_ROUTES"], routes);
    assert_eq!(spec.env["TABLE"], "shop-dev");
    assert_eq!(spec.env.len(), 2);
    assert_eq!(spec.memory_mb, 512);
    assert_eq!(spec.timeout_ms, 9000);
    assert_eq!(spec.schedules[0].name, "clean-1");
    assert_eq!(spec.schedules[0].cron, "@every 48h");
    for part in ["resources", "`sqs` event of get", "`http` event of admin", "function other", "variable KEY"]
    {
        assert!(unused.contains(part), "{part}\n{unused}");
    }
}

#[test]
fn a_template_has_directories_tags_and_guarded_apis() {
    let file = "Parameters: {Mode: {Type: String, Default: test}}\nGlobals: {Function: {Runtime: python3.12}}\nResources:\n  \
        Closed: {Type: AWS::Serverless::Api, Properties: {Auth: {DefaultAuthorizer: A}}}\n  \
        Hello:\n    Type: AWS::Serverless::Function\n    Properties:\n      CodeUri: ./hello/\n      Handler: app.handle\n      \
        Environment: {Variables: {MODE: !Ref Mode, TABLE: !Ref Table}}\n      Events:\n        \
        Open: {Type: Api, Properties: {Path: /hello, Method: get}}\n        \
        Admin: {Type: Api, Properties: {Path: /admin, Method: get, RestApiId: !Ref Closed}}";
    let Converted { spec, unused, .. } = converted(&[("template.yaml", file), ("hello/app.py", "")]);
    let values: Vec<_> = spec.env.values().collect();
    assert_eq!(values, ["  GET /admin closed\nHello hello app.handle\n  GET /hello 1.0\n", "test"]);
    for part in ["event Admin", "variable TABLE", "Resources (Closed)"] {
        assert!(unused.contains(part), "{part}\n{unused}");
    }
}

#[test]
fn a_schedule_runs_only_if_it_is_known_to_be_enabled() {
    for (switch, count) in
        [("true", 1), ("'${self:custom.on}'", 1), ("false", 0), ("'false'", 0), ("'${env:ON}'", 0)]
    {
        let file = format!(
            "custom: {{on: true}}\nprovider: {{runtime: python3.11}}\n\
             functions: {{a: {{handler: a.run, events: [{{schedule: {{rate: rate(1 day), enabled: {switch}}}}}]}}}}"
        );
        assert_eq!(
            converted(&[("serverless.yml", &file), ("a.py", "")]).spec.schedules.len(),
            count,
            "{switch}"
        );
    }
}

#[test]
fn schedules_keep_their_times_or_are_refused() {
    for (expression, cron) in [
        ("rate(1 minute)", Some("@every 1m")),
        ("cron(0/15 8-17 ? * 2-6 *)", Some("0-59/15 8-17 * * MON-FRI")),
        ("cron(0 12 1 * ? *)", Some("0 12 1 * *")),
        ("cron(0 12 L * ? *)", None),
        ("cron(0 12 ? * 3#2 *)", None),
        ("cron(0 12 * * ? 2030)", None),
        ("at(2030-01-01T00:00:00)", None),
    ] {
        assert_eq!(cron::of(expression).as_deref(), cron, "{expression}");
    }
}
