use super::*;
use crate::tests::folder;

/// The spec, and what is not used.
fn converted(files: &[(&str, &str)]) -> (muster_wire::FunctionSpec, String) {
    let (found, service) = read(&Tree::read(folder(files).path()).unwrap()).unwrap().unwrap();
    (
        crate::function_file::parse(&found.unwrap().to_toml("a", ""), false).unwrap().spec,
        service.unused.join("\n"),
    )
}

#[test]
fn a_service_keeps_its_open_routes_and_names_the_rest() {
    let file = "service: shop\ncustom: {table: '${self:service}-${opt:stage, \"dev\"}'}\nresources: {}\n\
        provider: {name: aws, runtime: python3.11, timeout: '9', environment: {TABLE: '${self:custom.table}', KEY: '${ssm:key}'}}\n\
        functions:\n  get: {handler: api/users.get, events: [{http: 'GET users/{id}'}, {httpApi: '*'}, {sqs: a}]}\n  \
        admin: {handler: api/users.admin, events: [{http: {path: admin, method: post, private: true}}]}\n  \
        clean: {handler: api/users.clean, memorySize: 512, events: [{schedule: rate(2 days)}]}\n  \
        other: {handler: main, runtime: java21}";
    let (spec, unused) = converted(&[("serverless.yml", file), ("api/users.py", "")]);
    let routes = "admin . api/users.admin\nclean . api/users.clean\nget . api/users.get\n  GET /users/{id} 1.0\n  ANY /{proxy*} 2.0\n";
    let sorted = |text: &str| BTreeSet::from_iter(text.lines().map(str::to_owned));
    assert_eq!(sorted(&spec.env["LAMBDA_ROUTES"]), sorted(routes));
    assert_eq!(
        (spec.env["TABLE"].as_str(), spec.env.len(), spec.memory_mb, spec.timeout_ms),
        ("shop-dev", 2, 512, 9000)
    );
    assert_eq!((&spec.schedules[0].name[..], &spec.schedules[0].cron[..]), ("clean-1", "@every 48h"));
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
    let (spec, unused) = converted(&[("template.yaml", file), ("hello/app.py", "")]);
    assert_eq!(Vec::from_iter(spec.env.values()), ["Hello hello app.handle\n  GET /hello 1.0\n", "test"]);
    assert!(
        unused.contains("event Admin")
            && unused.contains("variable TABLE")
            && unused.contains("resource Closed"),
        "{unused}"
    );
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
            converted(&[("serverless.yml", &file), ("a.py", "")]).0.schedules.len(),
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
