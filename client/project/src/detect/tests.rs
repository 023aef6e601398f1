use super::*;
use crate::function_file;
use crate::tests::folder;

type Files<'a> = &'a [(&'a str, &'a str)];

const NEEDS: (&str, &str) = ("requirements.txt", "");
const FLASK: (&str, &str) = ("app.py", "app = Flask(__name__)");
const GO_MAIN: &str = "package main\nfunc main() {}";

fn found(files: Files<'_>, builds: fn(&Path) -> bool) -> Found {
    detect(&Tree::read(folder(files).path()).unwrap(), builds)
}

/// Each part is in the command, the file or the notes, unless it begins with `!`.
#[track_caller]
fn check(files: Files<'_>, parts: &[&str]) {
    let found = found(files, |_| true).unwrap().unwrap();
    let text = found.to_toml("My_App", "");
    let command = function_file::parse(&text, false).unwrap().spec.command.clone().unwrap_or_default();
    contains(&format!("{}\n{text}{}", command.join(" "), found.notes.join("\n")), parts);
}

#[track_caller]
fn contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert_eq!(text.contains(part.trim_start_matches('!')), !part.starts_with('!'), "{part}\n{text}");
    }
}

#[test]
fn a_model_server_gets_time_and_memory_for_its_weights() {
    let app = ("main.py", "app = FastAPI()");
    let weights = "w".repeat(1 << 20);
    let parts =
        ["memory_mb = 1026", "concurrency = 4\n", "\ntimeout_ms = \"10m\"", "cancel_on_disconnect = true"];
    check(&[app, ("requirements.txt", "onnxruntime"), ("weights/model.onnx", &weights)], &parts);
    check(
        &[app, ("requirements.txt", "transformers\ngradio")],
        &["concurrency = 100", "\ntimeout_ms = \"10m\"", "stream_idle_ms = \"10m\""],
    );
    check(&[app, ("requirements.txt", "transformers\nchannels")], &["concurrency = 100"]);
    check(
        &[app, ("requirements.txt", "numpy")],
        &["concurrency = 32", "!timeout_ms", "stream_idle_ms = \"5m\"", "!cancel_on_disconnect"],
    );
}

#[test]
fn only_a_model_server_is_limited_to_its_api() {
    let llama = ["\"/v1/chat/completions\"", "\"/completion\"", "!/slots", "!\"/models\"", "!/api/chat"];
    check(&[("Procfile", "web: llama-server -m a.gguf --port $PORT")], &llama);
    check(&[("Dockerfile", "FROM ghcr.io/ggml-org/llama.cpp:server\nCMD [\"-m\", \"a.gguf\"]")], &llama);
    check(&[("Dockerfile", "ARG V\nFROM ollama/ollama:$V")], &["\"/api/chat\"", "!/api/pull"]);
    check(&[("Dockerfile", "FROM a\nENTRYPOINT [\"vllm\"]\nCMD [\"serve\", \"b\"]")], &["allowed_paths"]);
    check(&[NEEDS, ("Procfile", "web: python -m llama_cpp.server")], &["allowed_paths", "!/infill"]);
    check(&[("Dockerfile", "FROM ollama/ollama\nENTRYPOINT [\"python3\", \"app.py\"]")], &["!allowed_paths"]);
    check(&[NEEDS, FLASK, ("Procfile", "web: ollama serve & gunicorn app:app")], &["!allowed_paths"]);
    let api = "app = FastAPI()\n@app.post('/v1/embeddings')\n@app.get('/v1/models/{name}')\n";
    for (library, more, part) in [
        ("transformers", "", r#"allowed_paths = ["/v1/embeddings", "/v1/models"]"#),
        ("transformers", "@app.get('/')", "!allowed_paths"),
        ("transformers", "@app.post('/upload')", "!allowed_paths"),
        ("transformers", "app.include_router(pages)", "!allowed_paths"),
        ("numpy", "", "!allowed_paths"),
    ] {
        check(&[("main.py", &format!("{api}{more}")), ("requirements.txt", library)], &[part]);
    }
}

#[test]
fn only_what_is_outside_of_quotes_is_changed_in_a_procfile() {
    for (line, part) in [
        (
            "web:\u{a0}gunicorn\u{a0}app -n 'a\u{a0}b'",
            "\"gunicorn\", \"app\", \"-n\", \"a\u{a0}b\", \"--bind\"",
        ),
        ("web: gunicorn app -n 'a -b c' -b :80", r#""-n", "a -b c", "--bind""#),
        ("web: gunicorn --bind \"[::]:80 \" app", r#""gunicorn", "app", "--bind""#),
    ] {
        check(&[NEEDS, ("Procfile", line)], &[part]);
    }
}

#[test]
fn laravel_gets_a_key_and_its_migrations() {
    let app = |default: &'static str, env: &'static str| {
        let manifest = ("composer.json", r#"{"require": {"laravel/framework": "^12"}}"#);
        let migration = ("database/migrations/1_users.php", "");
        [
            ("artisan", ""),
            ("public/index.php", ""),
            manifest,
            migration,
            ("config/database.php", default),
            (".env", env),
        ]
    };
    let key = "secret_env.APP_KEY = \"random.My_App.APP_KEY\"";
    let release = "release = \"php artisan migrate --force\"";
    check(&app("env('DB_CONNECTION', 'sqlite')", ""), &[key, release, "path = \"database/database.sqlite\""]);
    check(&app("env('DB_CONNECTION', 'mysql')", "APP_KEY=own"), &["!APP_KEY", release, "![[volumes]]"]);
    check(&[("public/index.php", "")], &["!APP_KEY", "!release"]);
}

#[test]
fn a_python_app_installs_its_package_json_only_if_it_uses_it() {
    let tools = ("package.json", r#"{"dependencies": {"rollup": "3"}}"#);
    let none = "interpreters.node = \"none\"";
    check(&[NEEDS, FLASK, tools], &[none]);
    check(&[("index.php", ""), tools], &[none]);
    for using in [
        ("templates/a.html", "<script src=/node_modules/a.js>"),
        ("pdf.py", "run(['node', 'pdf.js'])"),
        ("Procfile", "web: gunicorn app\nworker: node work.js"),
        ("package.json", r#"{"scripts": {"postinstall": "a"}}"#),
    ] {
        check(&[NEEDS, FLASK, tools, using], &["!interpreters.node"]);
    }
}

#[test]
fn a_cron_entry_may_name_a_line_of_the_procfile() {
    let cron = r#"{"cron": [{"schedule": "@daily", "command": "seed -v"}, {"schedule": "@daily", "command": "seeds"}]}"#;
    let files = [("Procfile", "web: serve\nseed: python seed.py # all"), ("app.json", cron)];
    check(&files, &["command = \"python seed.py -v\"", "command = \"seeds\""]);
}

#[test]
fn data_outside_of_the_project_gets_a_warning_and_no_wrong_volume() {
    let needs = ("requirements.txt", "flask-sqlalchemy");
    check(
        &[needs, FLASK, ("settings.py", "URI = 'sqlite:///shop.db'")],
        &["path = \"instance\"", "!warning", "!scaling.max"],
    );
    check(
        &[needs, FLASK, ("settings.py", "URI = 'sqlite:////tmp/shop.db'")],
        &["![[volumes]]", "put the path of its database", "scaling.max = 1"],
    );
    let compose = ("compose.yaml", "services: {app: {volumes: ['data:/store']}}");
    check(&[NEEDS, FLASK, compose], &["![[volumes]]", "container keeps /store"]);
}

#[test]
fn python_applications_and_their_factories() {
    for (path, source, part) in [
        ("main.py", "app = FastAPI()", "uvicorn main:app --host $MUSTER_BIND_ADDRESS --port $PORT"),
        ("app/web/api.py", "api: FastAPI = fastapi.FastAPI(\n)", " app.web.api:api "),
        ("src/shop/app.py", "app = Starlette()", "env.PYTHONPATH = \"src\""),
        ("main.py", "v1 = FastAPI()\napp = FastAPI()", " main:app "),
        ("main.py", "def make():\n    app = FastAPI()\n", "--factory main:make "),
        ("main.py", "def make():\n    return Quart()\napi = make()", "uvicorn main:api "),
        (
            "blog/__init__.py",
            "def create_app(a=None):\n    app = Flask(__name__)",
            "gunicorn blog:create_app() ",
        ),
        ("a.py", "application = app = Flask(__name__)", "gunicorn a:application "),
        ("a.py", "app = falcon.asgi.App()", "uvicorn a:app "),
        ("a.py", "app = dash.Dash()\nserver = app.server", "gunicorn a:server "),
        ("a.py", "def app(environ, respond):", "gunicorn a:app "),
        ("a.py", "import streamlit as st", "streamlit run a.py "),
        ("main.py", "def x(): pass\n@functions_framework.http\ndef hi(r):", "--target hi "),
        ("main.py", "def hi(request):\ndef bye(request):", "not used: the functions bye"),
        ("a.py", "web.run_app(app, port=9000)", "listen.py a.py"),
        ("a.py", "app = Bottle()\napp.run()", "listen.py a.py"),
        ("a.py", "tools = FastMCP('a')", "listen.py --mcp a:tools"),
        (
            "a.py",
            "app = Flask('a')\nif __name__ == '__main__':\n  db.create_all()\n  app.run()",
            "listen.py a.py",
        ),
    ] {
        check(&[NEEDS, ("tests/main.py", "app = FastAPI()"), (path, source)], &[part]);
    }
    let factory = ("blog/__init__.py", "def make(mode):\n    app = Flask(__name__)");
    check(&[("Pipfile", ""), factory, ("serve.py", "site = make('live')")], &["gunicorn serve:site "]);
    check(&[NEEDS, FLASK, ("b.py", FLASK.1), (".flaskenv", "FLASK_APP=b.py")], &["gunicorn b:app "]);
    check(
        &[NEEDS, ("a/__init__.py", FLASK.1), ("run.py", "from a import app, views")],
        &["gunicorn run:app "],
    );
    check(
        &[NEEDS, ("api/db.py", ""), ("api/main.py", "import db\napp = FastAPI()")],
        &["cd api && exec uvicorn main:app"],
    );
    check(&[("requirements.txt", "Pandas==2"), FLASK], &["memory_mb = 1024"]);
    assert!(
        matches!(found(&[FLASK], |_| true), Err(Failure::Usage(text)) if text.contains("requirements.txt"))
    );
}

#[test]
fn databases_get_their_tables_where_instances_see_them() {
    let django = |settings| {
        [NEEDS, ("web/manage.py", "DJANGO"), ("web/a/wsgi.py", ""), ("web/a/settings.py", settings)]
    };
    check(
        &django("'django.db.backends.sqlite3'"),
        &["cd web && exec gunicorn a.wsgi", "max = 1", "!release", "!build"],
    );
    check(&django("env['DATABASE_URL']"), &["release = \"cd web && python manage.py migrate", "!max = 1"]);
    check(&django("STATIC_ROOT = BASE_DIR / 'a'"), &["build = \"cd web && python manage.py collectstatic"]);
    check(&django("STATIC_ROOT = '/srv/a'"), &["!build"]);
    let flask =
        |url| [("requirements.txt", "Flask_Migrate"), FLASK, ("migrations/env.py", ""), ("config.py", url)];
    check(&flask("'sqlite:///a'"), &["flask db upgrade && exec gunicorn", "!release"]);
    check(&flask("'postgresql://a'"), &["release = \"FLASK_APP=app:app flask db upgrade"]);
    let [list, app, scripts, url] = flask("'sqlite:///a'");
    check(&[list, app, scripts, url, ("Procfile", "web: a")], &["runs no migrations"]);
    let procfile = ("Procfile", "web: a\nrelease: flask db upgrade");
    check(&[procfile, ("a.py", "'sqlite:///a'")], &["|| flask db upgrade && exec a", "release = "]);
    let reset = ("db.py", "sqlite3.connect(a)\n@click.command('init-db')\ndef reset(): pass");
    check(&[NEEDS, FLASK, reset], &["flask init-db"]);
    check(&[NEEDS, FLASK, reset, ("shipped.db", "")], &["!init-db"]);
}

#[test]
fn other_languages_and_sites() {
    for (path, text, part) in [
        ("server.js", "a.listen(process.env.PORT)", "node server.js"),
        ("index.mjs", "import a from 'http'\na.listen(3000)", "listen.cjs index.mjs"),
        ("package.json", r#"{"scripts": {"start": "node ./bin/www"}}"#, "node ./bin/www"),
        ("package.json", r#"{"scripts": {"start": "npm run a", "a": "nodemon b.js"}}"#, "node b.js"),
        ("package.json", r#"{"scripts": {"start": "npm start"}}"#, "npm start"),
        ("package.json", r#"{"scripts": {"start": "node a", "build": "tsc"}}"#, r#"build = "npm run build""#),
        ("go.mod", "module a.example/shop/v2\n", "bin/shop\n"),
        ("web.go", "package main\nfunc main() { serve(\":3000\") }", "port = 3000"),
        ("Cargo.toml", "[package]\nname = 'shop'", "bin/shop\n"),
        ("index.html", "", "muster_static .\n"),
        ("docs/index.html", "", "muster_static docs\n"),
        ("public/index.php", "", "-t public "),
        ("config.ru", "", "puma --bind"),
        ("hi.rb", "require 'sinatra'", "ruby hi.rb -o"),
    ] {
        check(&[(path, text)], &[part]);
    }
    check(&[("index.html", ""), ("app.js", "router.listen()")], &["muster_static"]);
    check(&[("Gemfile", "gem 'webrick'"), ("config.ru", "")], &["bundle exec rackup"]);
    check(&[("build/libs/a-plain.jar", "1"), ("build/libs/a.jar", "12")], &["-jar build/libs/a.jar"]);
    let framework = ("package.json", r#"{"dependencies": {"@google-cloud/functions-framework": "3"}}"#);
    check(&[framework, ("index.js", "functions.http('hi', f)")], &["functions-framework --target hi"]);
    assert!(found(&[("notes.py", ""), ("package.json", "{}")], |_| true).unwrap().is_none());
}

#[test]
fn go_builds_the_program_that_was_chosen() {
    let with_module =
        [("go.mod", "module a"), ("cmd/fill/main.go", GO_MAIN), ("cmd/server/main.go", GO_MAIN)];
    let without = [("a.go", ""), ("a_test.go", ""), ("main.go", GO_MAIN)];
    for (files, targets) in [(with_module, "./cmd/server"), (without, "./main.go ./a.go")] {
        let dir = folder(&files);
        write_function_file(dir.path(), &dir.path().join(FUNCTION_FILE), &[]).unwrap();
        assert_eq!(go::targets(dir.path()).unwrap().join(" "), targets);
    }
}

#[test]
fn a_dockerfile_wins_if_it_builds_or_is_alone() {
    let files = [("Dockerfile", "FROM a\nEXPOSE 1\nFROM b\nexpose 80/tcp"), ("go.mod", "module a")];
    check(&files, &["!port = ", "image = ", "compress = true", "!sleep_after_ms"]);
    assert_eq!(found(&files, |_| false).unwrap().unwrap().what, "a Go program");
    assert_eq!(found(&files[..1], |_| false).unwrap().unwrap().what, "a Dockerfile");
}

#[test]
fn the_sources_still_count_beside_a_dockerfile() {
    let settings = "'django.db.backends.sqlite3', 'NAME': BASE_DIR / 'db.sqlite3'\nos.environ['SECRET_KEY']";
    let django = |dockerfile| {
        [
            NEEDS,
            ("w/manage.py", "DJANGO"),
            ("w/a/wsgi.py", ""),
            ("w/a/settings.py", settings),
            ("Dockerfile", dockerfile),
        ]
    };
    for (dockerfile, directory, runner) in [
        ("FROM a\nWORKDIR /app\nCOPY requirements.txt .\nCOPY . .", "/app/w", ""),
        ("FROM a\nCOPY --chown=1 ./w/ /code/\nCMD [\"uv\", \"run\", \"b\"]", "/code", "uv run env "),
        ("FROM a AS b\nWORKDIR /srv\nADD . app\nFROM c\nCOPY --from=b /srv /srv", "/srv/app/w", ""),
    ] {
        let release = format!("release = \"cd {directory}/ && {runner}python manage.py migrate");
        let parts =
            ["image = ", "MUSTER_DJANGO = \"hosts,static\"", "secret_env.SECRET_KEY", &release, "!command"];
        check(&django(dockerfile), &parts);
        keeps(&django(dockerfile), &[&format!("{directory}/db.sqlite3")]);
    }
    for unknown in ["FROM a\nWORKDIR $HOME\nCOPY . .", "FROM a\nCOPY . /src\nFROM b\nCOPY --from=0 /out /app"]
    {
        let parts = [
            "!release = ",
            "set `release`",
            "`w/db.sqlite3` are in no volume",
            "scaling.max = 1",
            "!volumes]]",
        ];
        check(&django(unknown), &parts);
    }
    check(&[NEEDS, FLASK, ("Dockerfile", "FROM a\nCOPY . /app")], &["!release", "!DJANGO", "!scaling.max"]);
}

#[test]
fn what_render_generates_is_a_random_secret() {
    let render = (
        "render.yaml",
        "services:\n- envVars: [{key: TOKEN, generateValue: true}, {key: PLAIN, value: a}, {key: 'a b', generateValue: true}]\n\
         - {image: {url: a}, envVars: [{key: OTHER, generateValue: true}]}\n\
         envVarGroups: [{envVars: [{key: SHARED, generateValue: true}]}]",
    );
    let parts =
        ["secret_env.TOKEN = \"random.My_App.TOKEN\"", "secret_env.SHARED", "!PLAIN", "!OTHER", "!a b"];
    check(&[NEEDS, FLASK, render], &parts);
    check(&[("Dockerfile", "FROM a"), render], &parts);
}

#[test]
fn durable_workflows_keep_an_instance_from_sleeping() {
    check(&[(NEEDS.0, "dbos"), FLASK], &["!sleep_after_ms", "because dbos may work"]);
    check(&[NEEDS, FLASK], &["sleep_after_ms"]);
}

#[test]
fn the_lines_of_a_procfile() {
    for (text, part) in [
        ("\u{feff}release: a\r\nweb: python app.py $PORT\r\n", r#"["python3", "app.py", "$PORT"]"#),
        ("# web: no\rweb : a\rrelease:b && c", r#"release = "b && c""#),
        ("web: a\nclock: b 'c d'", r#"workers.clock = ["b", "c d"]"#),
        ("web: a\nconsole: b", "!workers"),
        ("bot: a\nclock: b", "protocol = \"none\""),
        ("web: gunicorn a # it's dev", r#"["gunicorn", "a", "--bind", "$MUSTER_BIND_ADDRESS:$PORT"]"#),
        ("web: gunicorn a # dev", "sleep is on"),
        ("web: a; b ' # c' \" # d\" # e", "sh -c a; exec b ' # c' \" # d\"\n"),
        ("web: a\nrelease: b c#d; # e", r#"release = "b c#d""#),
        ("web: a\nclock: # b", "!workers"),
        ("web: A=1 ./serve", "sh -c A=1 exec ./serve\n"),
        ("web: a; b 'c; d'", "sh -c a; exec b 'c; d'\n"),
        ("web: a 2>&1 | b", "sh -c a 2>&1 | b\n"),
        ("web: a & b & wait", "sh -c a & b & wait\n"),
        ("web: source a && exec b", "bash -c source a && exec b\n"),
        (
            "web: uv run gunicorn -b 127.0.0.1:80 'a:b()'",
            r#"["gunicorn", "a:b()", "--bind", "$MUSTER_BIND_ADDRESS:$PORT"]"#,
        ),
        (
            "web: a && uvicorn b --port=${PORT:-1}",
            "uvicorn b --host ${MUSTER_BIND_ADDRESS:-0.0.0.0} --port $PORT",
        ),
        ("web: gunicorn -w 4 a", "memory_mb = 896"),
        ("web: vendor/bin/heroku-php-nginx -C a.conf site/", "-t site "),
        ("web: heroku-php-apache2", "-t . "),
    ] {
        check(&[("Procfile", text)], &[part]);
    }
    check(&[("Procfile", "web: shop -v"), ("go.mod", "module a/shop")], &["bin/shop -v"]);
    let start = ("package.json", r#"{"scripts": {"start": "node a"}, "dependencies": {"express": "4"}}"#);
    check(&[("Procfile", "worker: node b"), start], &["workers.worker", "!protocol"]);
    check(&[("Procfile", "worker: npm start"), start], &["!workers", "protocol", "!sleep"]);
}

#[test]
fn only_known_servers_without_background_work_sleep() {
    let on = ["sleep_after_ms = \"30s\"", "sleep is on"];
    let off = ["!sleep_after_ms", "sleep is off"];
    check(&[NEEDS, FLASK], &on);
    check(&[("Procfile", "web: a; gunicorn b")], &on);
    check(&[("index.html", "")], &["sleep_after_ms = \"adaptive\"", "sleep is on"]);
    check(&[NEEDS, FLASK, ("Procfile", "web: python app.py")], &off);
    check(&[("Procfile", "web: celery & gunicorn b")], &off);
    check(&[("requirements.txt", "APScheduler>=3"), FLASK], &off);
    check(&[NEEDS, FLASK, ("mail.py", "Thread(target=send).start()")], &off);
}

#[test]
fn tasks_that_follow_a_response_get_time_to_finish() {
    let app = ("main.py", "app = FastAPI()");
    let tasks = ("mail.py", "def send(tasks: BackgroundTasks): tasks.add_task(deliver)");
    check(&[NEEDS, app, tasks], &["stop_grace_ms = \"30s\"", "background tasks in mail.py"]);
    check(&[NEEDS, app], &["!stop_grace_ms"]);
    // A thread that never ends would use up any grace period.
    check(&[NEEDS, app, ("poll.py", "Thread(target=poll).start()")], &["!stop_grace_ms"]);
}

#[test]
fn what_is_declared_and_unused_is_named_without_its_values() {
    let dir = folder(&[
        ("Procfile", "web: a\nrelease: b\nworker: c"),
        (
            "app.json",
            r#"{"name": "a", "addons": ["redis"], "env": {"MODE": {"value": "1"}, "SALT": {"required": true}}}"#,
        ),
        ("compose.yaml", "services:\n  db:\n    environment: [A=hunter2]"),
        ("fly.toml", "[deploy]\nrelease_command = 'hunter2'"),
        ("render.yaml", "{"),
        ("Aptfile", "ffmpeg"),
        (".env", "MODE=2\nexport TOKEN=\"a\nhunter2==\n\""),
    ]);
    let file = dir.path().join(FUNCTION_FILE);
    write_function_file(dir.path(), &file, &[]).unwrap();
    let said = || unused(dir.path(), &function_file::read(&file, false).unwrap().spec).join("\n");
    contains(
        &said(),
        &["addons (redis)", "env (SALT)", "services (db)", "release_command", "render.yaml", "Aptfile"],
    );
    contains(&said(), &[".env: TOKEN", "!hunter2", "!Procfile", "!MODE"]);
    fs::write(dir.path().join("Procfile"), "web: a\nrelease: new\nclock: d\nnonsense").unwrap();
    fs::write(dir.path().join(IGNORE_FILE), "Aptfile").unwrap();
    contains(&said(), &["`release`", "`clock`", "`nonsense`", "!`web`", "!Aptfile"]);
    contains(&said(), &[r#"release = "new""#, r#"workers.clock = ["d"]"#]);
}

#[test]
fn unused_keys_of_other_platforms_are_named_at_every_depth() {
    let many_keys: String = (1..=40).map(|number| format!("key_{number} = 1\n")).collect();
    let dir = folder(&[
        ("Procfile", "web: a"),
        (
            "app.json",
            r#"{"image": "a", "env": {"MODE": {"value": "1", "novel": 2}},
                "cron": [{"schedule": "@daily", "command": "b", "concurrency_policy": "forbid"}]}"#,
        ),
        ("compose.yaml", "services: {app: {volumes: ['data:/app/data', 'cache:/app/cache'], ports: [80]}}"),
        ("fly.toml", &format!("{many_keys}[mounts]\ndestination = '/app/data'\ninitial_size = 1")),
        ("template.yaml", "Resources: {A: {Type: AWS::Serverless::Function, Condition: !Ref B}}"),
    ]);
    let file = dir.path().join(FUNCTION_FILE);
    write_function_file(dir.path(), &file, &[]).unwrap();
    let said = unused(dir.path(), &function_file::read(&file, false).unwrap().spec).join("\n");
    contains(&said, &["app.json: cron[0] (concurrency_policy), env.MODE (novel), image\n"]);
    contains(&said, &["compose.yaml: services.app (ports), services.app.volumes[1]\n"]);
    contains(&said, &["key_1,", "key_9", "key_40", "mounts (initial_size)", "template.yaml: Resources (A)"]);
}

#[test]
fn the_only_project_below_is_deployed_under_the_name_of_the_top() {
    let dir = folder(&[
        ("shop/backend/requirements.txt", ""),
        ("shop/backend/app.py", FLASK.1),
        ("shop/docs/index.html", ""),
    ]);
    let top = dir.path().join("shop");
    for _ in 0..2 {
        assert_eq!(locate(&top).unwrap(), top.join("backend"));
    }
    assert_eq!(function_file::read(&top.join("backend/function.toml"), false).unwrap().name, "shop");
    let two = folder(&[("a/Procfile", "web: a"), ("b/go.mod", "module b")]);
    assert!(matches!(locate(two.path()), Err(Failure::Usage(text)) if text.contains("a, b")));
}

#[test]
fn any_folder_gives_a_valid_name() {
    for (folder, name) in [("/a/My shop.v2", "My-shop-v2"), ("/a/.api", "api"), ("/a/商店", "app")] {
        assert_eq!(name_of(Path::new(folder)), name);
    }
}

#[test]
fn missing_requirements_come_from_known_imports_only() {
    let source = "import os, yaml as y, rare.bird, shelf\nfrom flask import Flask\napp = Flask('a')";
    let files = [("app.py", source), ("shelf.py", "import pandas"), ("tests/a.py", "import httpx")];
    check(&files, &["gunicorn app:app", "memory_mb = 1024", "unknown imports: rare", "!shelf"]);
    check(&[NEEDS, files[0]], &["!imports"]);
    check(&[("index.html", ""), files[1]], &["!imports"]);
    let dir = folder(&files);
    write_function_file(dir.path(), &dir.path().join(FUNCTION_FILE), &[]).unwrap();
    assert_eq!(fs::read_to_string(dir.path().join(NEEDS.0)).unwrap(), "flask\npandas\npyyaml\n");
}

#[test]
fn inferred_versions_suit_the_age_of_the_code() {
    let settings = "startproject' using Django 3.1.4.\nINSTALLED_APPS = [\n'django.contrib.auth', 'taggit']";
    let django = [("a/manage.py", "DJANGO"), ("a/b/wsgi.py", ""), ("a/b/settings.py", settings)];
    check(&django, &["django~=3.2.0", "django-taggit", "!unknown"]);
    let imports = ("a.py", "import flask, flask_sqlalchemy");
    check(&[FLASK, imports, ("b.py", "db.create_all()")], &["flask-sqlalchemy<3"]);
    check(&[FLASK, imports, ("b.py", "with app.app_context():\n  db.create_all()")], &["!<3"]);
}

#[test]
fn a_project_creates_its_own_tables_unless_that_could_harm_data() {
    for (code, part) in [
        ("@app.cli.command()\ndef create_db():\n  db.create_all()", "flask create-db &&"),
        ("@app.cli.command()\ndef initdb():\n  db.drop_all()\n  db.create_all()", "!initdb"),
        ("@app.cli.command()\ndef initdb():\n  db.create_all()\n  fill()", "!initdb"),
        (
            "@cli.command()\n@option('--wipe', is_flag=True)\ndef initdb(wipe):\n if wipe:\n  confirm()\n  db.drop_all()\n db.create_all()",
            "flask initdb &&",
        ),
        ("if __name__ == '__main__':\n  Base.metadata.create_all(engine)", "python -m store &&"),
    ] {
        check(&[(NEEDS.0, "sqlalchemy"), FLASK, ("a.py", "'sqlite:///a'"), ("store.py", code)], &[part]);
    }
    check(&[NEEDS, FLASK, ("init_db.py", "sqlite3.connect('a')")], &["python -m init_db &&"]);
}

/// The paths of the volumes.
#[track_caller]
fn keeps(files: Files<'_>, paths: &[&str]) {
    let text = found(files, |_| true).unwrap().unwrap().to_toml("a", "");
    let volumes = function_file::parse(&text, false).unwrap().spec.volumes;
    assert_eq!(volumes.iter().map(|volume| volume.path.as_str()).collect::<Vec<_>>(), paths, "{files:?}");
}

#[test]
fn declared_volumes_are_kept_unless_they_hold_code_or_caches() {
    let compose = |list: &str| {
        format!("services:\n  db: {{volumes: ['pg:/var/lib/pg']}}\n  x: {{build: ., volumes: [{list}]}}")
    };
    for (file, text, paths) in [
        ("compose.yaml", compose("'data:/app/data', './uploads:/code/a/data'"), &["data", "a/data"][..]),
        (
            "compose.yaml",
            compose("'.:/app', '/app/node_modules', 'a:/app/static', 'b:/app/b:ro', 'c:/app/lib'"),
            &[],
        ),
        ("compose.yaml", compose("{source: a, target: /app/a}, 'b:/unknown', 'c:/named'"), &["a", "/named"]),
        ("fly.toml", "[mounts]\ndestination = '/app/a'".into(), &["a"]),
        ("fly.toml", "[[mounts]]\ndestination = '/app/../a'".into(), &[]),
        ("render.yaml", "services: [{disk: {mountPath: /opt/render/project/src/a}}]".into(), &["a"]),
        (
            "Dockerfile",
            "FROM a\nVOLUME /old\nFROM b\nWORKDIR /w\nVOLUME [\"/data\", \"/w\", \"/w/lib\", \"/etc/a\"]"
                .into(),
            &["/data"],
        ),
    ] {
        keeps(&[NEEDS, FLASK, ("lib/a.py", "open('/named/a')"), (file, &text)], paths);
    }
}

#[test]
fn the_database_and_the_uploads_of_a_framework_are_kept() {
    for (needs, code, paths) in [
        ("", "sqlite3.connect('a.db')", &["a.db"][..]),
        ("", "sqlite3.connect('var/a.sqlite')", &["var"]),
        ("", "sqlite3.connect('a.db')\nsqlite3.connect('b.db')", &[]),
        ("", "sqlite3.connect('shipped.db')", &[]),
        ("", "sqlite3.connect('shipped.db').commit()", &["shipped.db"]),
        ("", "sqlite3.connect(os.path.join(home, 'a.db'))", &[]),
        ("", "import sqlite3\nDATABASE=os.path.join(app.instance_path, 'a.sqlite')", &["instance"]),
        ("", "URL = f\"sqlite:///{os.path.dirname(__file__)}/a.db\"", &["shop/a.db"]),
        ("", "URL = 'sqlite:////tmp/a.db'", &[]),
        ("", "import sqlite3\nDATABASE = DATA . 'a.db'", &[]),
        ("", "top_dir = Path(__file__).parent.parent\nsqlite3.connect(top_dir / 'var' / 'a.db')", &["var"]),
        ("", "UPLOAD_DIR = ini['uploads'] \\\n or join(dirname(__file__), 'uploads')", &["shop/uploads"]),
        ("", "UPLOAD_DIR='uploads'", &["uploads"]),
        ("flask-sqlalchemy", "URL = 'sqlite:///a.db'", &["instance"]),
        ("", "UPLOAD_FOLDER = os.path.join(\n os.path.dirname(__file__), 'uploads')", &["shop/uploads"]),
    ] {
        keeps(&[(NEEDS.0, needs), FLASK, ("shipped.db", ""), ("shop/config.py", code)], paths);
    }
    let settings =
        "'django.db.backends.sqlite3', 'NAME': BASE_DIR / 'db.sqlite3'\nMEDIA_ROOT = BASE_DIR / 'media'";
    let django =
        |model| [NEEDS, ("w/manage.py", "DJANGO"), ("w/a/wsgi.py", model), ("w/a/settings.py", settings)];
    keeps(&django(""), &["w/db.sqlite3"]);
    let nested = "SITE_DIR = dirname(abspath(__file__))\n'django.db.backends.sqlite3'\nMEDIA_ROOT = join(SITE_DIR, 'media')";
    let [list, manage, wsgi, _] = django("ImageField()");
    let fly = ("fly.toml", "[mounts]\ndestination = '/app/w/a/media/images'");
    keeps(&[list, manage, wsgi, fly, ("w/a/settings.py", nested)], &["w/a/media"]);
    keeps(&django("ImageField()"), &["w/db.sqlite3", "w/media"]);
    keeps(&django("FileSystemStorage()"), &["w/db.sqlite3", "w/media"]);
    check(&django("ImageField()"), &["!uploads are in no volume"]);
    check(
        &[list, manage, wsgi, ("w/a/settings.py", "MEDIA_ROOT = own.MEDIA")],
        &["uploads are in no volume"],
    );
    check(&django(""), &["release = \"cd w && python manage.py migrate", "\"hosts,static\"", "!is lost"]);
    let database =
        ("config/database.yml", "production:\n  primary:\n    database: storage/production.sqlite3\n");
    let rails = [("config.ru", ""), ("config/application.rb", ""), ("Gemfile", "rails"), database];
    check(&rails, &["path = \"storage\"", "release = \"bundle exec rake db:prepare"]);
}

#[test]
fn a_setup_that_may_drop_tables_never_runs_on_a_database_that_lasts() {
    let reset = |path: &str| format!("sqlite3.connect({path})\n@click.command('init-db')\ndef reset(): pass");
    check(
        &[NEEDS, FLASK, ("db.py", &reset("'a.db'"))],
        &["[ -s a.db ] || FLASK_APP=app:app flask init-db &&"],
    );
    let fly = ("fly.toml", "[mounts]\ndestination = '/app/a'");
    check(&[NEEDS, FLASK, ("db.py", &reset("a")), fly], &["!init-db &&", "run this once"]);
}

#[test]
fn the_output_of_a_build_decides_unless_the_project_starts_a_file_of_its_own() {
    for (start, written, part) in [
        ("vite", "dist/index.html dist/a.js", "muster_static\", \"dist\", \"--spa\"]"),
        ("astro dev", "dist/index.html dist/a/index.html dist/a.js", "muster_static\", \"dist\"]"),
        (
            "ng serve",
            "dist/shop/browser/index.html dist/shop/browser/main.js",
            "\"dist/shop/browser\", \"--spa",
        ),
        (
            "ng serve",
            "dist/shop/browser/index.html dist/shop/server/server.mjs",
            "node dist/shop/server/server.mjs",
        ),
        ("", ".output/public/index.html .output/server/index.mjs", "node .output/server/index.mjs"),
        ("", "build/index.js build/handler.js", "node build/index.js"),
        ("nest start", "dist/main.js dist/app.js", "node dist/main.js"),
        ("next start", "", "[\"next\", \"start\"]"),
        ("next start", "out/index.html out/a.html", "muster_static\", \"out\"]"),
        ("react-router-serve build/server/index.js", "build/client/index.html", "\"build/client\""),
        ("tsx own.ts", "dist/index.html", "[\"tsx\", \"own.ts\"]"),
    ] {
        let start = if start.is_empty() { String::new() } else { format!(r#", "start": "{start}""#) };
        let dir = folder(&[
            ("package.json", &format!(r#"{{"scripts": {{"build": "make"{start}}}}}"#)),
            ("own.ts", ""),
        ]);
        let tree = Tree::read(dir.path()).unwrap();
        assert_eq!(from_sources(&tree).unwrap().unwrap().awaits_build, !start.contains("own.ts"), "{start}");
        let built = tree.after_build(written.split_whitespace().map(str::to_owned).collect());
        contains(
            &from_sources(&built).unwrap().unwrap().to_toml("a", ""),
            &[part, "build = \"npm run build\""],
        );
    }
}

#[test]
fn a_site_is_built_unless_its_output_is_committed() {
    let dir = folder(&[
        ("package.json", r#"{"scripts": {"start": "node look.js", "build": "make"}}"#),
        ("look.js", "require('browser-sync')"),
        ("dist/index.html", ""),
        ("dist/a.css", ""),
    ]);
    for (words, part) in [(["init", "-q"], "build = "), (["add", "dist"], "!build = ")] {
        assert!(
            std::process::Command::new("git").args(words).current_dir(dir.path()).status().unwrap().success()
        );
        let built = Tree::read(dir.path()).unwrap().after_build(["dist/index.html".to_owned()].into());
        let site = from_sources(&built).unwrap().unwrap();
        contains(&site.to_toml("a", ""), &["muster_static", part]);
    }
}

#[test]
fn old_template_calls_need_an_old_starlette() {
    let app = ("main.py", "import fastapi\napp = FastAPI()\npages.TemplateResponse('a.html', {})");
    check(&[app], &["starlette<1", "!warning"]);
}

#[test]
fn a_lone_php_script_is_the_index() {
    check(&[("wiki.php", "")], &["MUSTER_PHP_INDEX = \"wiki.php\""]);
    for other in ["index.html", "public/index.php", "mail.php"] {
        check(&[("wiki.php", ""), (other, "")], &["!MUSTER_PHP_INDEX"]);
    }
}

#[test]
fn signing_keys_are_random_unless_the_user_has_chosen_one() {
    let random = "secret_env.SECRET_KEY = \"random.My_App.SECRET_KEY\"";
    let example = "SECRET_KEY=hunter2";
    let code = ("a.py", "a = os.getenv('SECRET_KEY', 'dev')\nb = os.environ['BANK_SECRET_KEY']");
    check(&[NEEDS, FLASK, code], &[random, "!BANK"]);
    check(&[NEEDS, FLASK, (".env.example", example), (".env", example)], &[random, "!hunter2"]);
    check(&[NEEDS, FLASK, code, (".env", example)], &["!secret_env"]);
    check(&[NEEDS, FLASK, ("app.json", r#"{"env": {"A": {"generator": "secret"}}}"#)], &["secret_env.A "]);
}

#[test]
fn an_example_provides_only_the_settings_that_the_code_requires() {
    for (line, code, part) in [
        ("A=b", "a = config('A', cast=Csv())", "env.A = \"b\""),
        ("A=b", "a = os.getenv('A').split()", "env.A = \"b\""),
        ("A=b", "a = config('A', cast=Csv(), default='')", "!env.A"),
        ("A=b", "a = os.getenv('A') or 'c'", "!env.A"),
        ("A=postgres://b:c@d", "a = env('A')", "!env.A"),
        ("A=sqlite:///b", "a = env('A')", "scaling.max = 1"),
        ("DEBUG=True", "a = env.bool('DEBUG')", "env.DEBUG = \"0\""),
        ("DEBUG=True", "a = os.getenv('DEBUG')", "!env.DEBUG"),
        ("ADMIN_PASS=b", "a = os.environ['ADMIN_PASS']", "!ADMIN"),
        ("OWN=b", "a = os.environ['OWN']", "!OWN"),
    ] {
        check(&[NEEDS, FLASK, (".env.sample", line), (".env", "OWN=c"), ("a.py", code)], &[part]);
    }
}

#[test]
fn old_pins_get_a_python_of_their_time() {
    let old = (NEEDS.0, "numpy==1.22.0\nPillow == 8.1.0");
    check(&[FLASK, old], &["interpreters.python = \"3.9\"", "Pillow"]);
    check(&[FLASK, (NEEDS.0, "-r base.txt"), ("base.txt", old.1)], &["interpreters.python = \"3.9\""]);
    check(&[FLASK, old, ("runtime.txt", "python-3.7.1")], &["!interpreters"]);
    check(
        &[FLASK, (NEEDS.0, "numpy>=1.1\npillow==10.0\nlxml==4.*\ncffi==1.0 ; os_name == 'nt'")],
        &["!interpreters"],
    );
}

#[test]
fn django_in_a_single_file() {
    let file = ("tiny.py", "SECRET_KEY = 'a'\nsettings.configure()\nsite = get_wsgi_application()");
    check(&[(NEEDS.0, "Django"), file], &["gunicorn tiny:site", "MUSTER_DJANGO"]);
}

#[test]
fn what_the_php_router_does_not_follow_is_named() {
    let rules =
        "Options -Indexes\nHeader set A b\nRequire valid-user\nRewriteCond %{TIME} >1\nRewriteRule a b [L,P]";
    let dir = folder(&[
        ("web/index.php", ""),
        ("web/.htaccess", rules),
        ("web/a/.htaccess", "Deny from all"),
        (".htaccess", ""),
    ]);
    let file = dir.path().join(FUNCTION_FILE);
    write_function_file(dir.path(), &file, &[]).unwrap();
    let said = unused(dir.path(), &function_file::read(&file, false).unwrap().spec).join("\n");
    contains(&said, &["`Header`", "admits nobody", "%{TIME}", "`>`", "`P`", ": .htaccess: its rules"]);
    contains(&said, &["!Options", "!`L`", "!Rewrite", "!web/a/"]);
}
