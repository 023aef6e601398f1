<?php

// The router for PHP's built-in server: it keeps private files private, follows .htaccess, and sends unknown paths to index.php.
// Everything is in functions, because the app shares the global variables.

namespace Muster;

require __DIR__ . '/htaccess.php';

/** Apache's limit on rewrites of one request. */
const ROUNDS_MAX = 10;
/** For the files that a rewrite leads to, which the server cannot be asked to send. */
const TYPES = [
    'avif' => 'image/avif', 'css' => 'text/css', 'gif' => 'image/gif', 'htm' => 'text/html', 'html' => 'text/html',
    'ico' => 'image/x-icon', 'jpeg' => 'image/jpeg', 'jpg' => 'image/jpeg', 'js' => 'text/javascript',
    'json' => 'application/json', 'mjs' => 'text/javascript', 'mp4' => 'video/mp4', 'pdf' => 'application/pdf',
    'png' => 'image/png', 'svg' => 'image/svg+xml', 'txt' => 'text/plain', 'wasm' => 'application/wasm',
    'webp' => 'image/webp', 'xml' => 'application/xml',
];

/** Frameworks build their URLs from these variables. */
function describe_origin(): void
{
    if (($_SERVER['HTTP_X_FORWARDED_PROTO'] ?? '') === 'https') {
        $_SERVER['HTTPS'] = 'on';
    }
    $host = parse_url('//' . ($_SERVER['HTTP_HOST'] ?? ''));
    $_SERVER['REQUEST_SCHEME'] = isset($_SERVER['HTTPS']) ? 'https' : 'http';
    $_SERVER['SERVER_NAME'] = $host['host'] ?? $_SERVER['SERVER_NAME'];
    $_SERVER['SERVER_PORT'] = (string) ($host['port'] ?? (isset($_SERVER['HTTPS']) ? 443 : 80));
}

/** Distributions name a directory of the host, which a sandbox or a container does not have. */
function keep_sessions(): void
{
    if (ini_get('session.save_handler') === 'files' && !@is_writable(preg_replace('~.*;~', '', ini_get('session.save_path')))) {
        ini_set('session.save_path', sys_get_temp_dir());
    }
}

/** Ends the request unless visitors may have the path. Returns its directives. */
function admit(string $path): array
{
    [$root, $file] = [$_SERVER['DOCUMENT_ROOT'], file_in($path)];
    $private = '~\x00|/\.(?!well-known/)|/(function\.toml|composer\.(json|lock)|auth\.json|Procfile|Dockerfile)(/|$)~';
    $is_data = is_file($root . $file) && preg_match('~\.(db|sqlite3?|sql|ini|inc|phtml|log|env)(-\w+)?$~i', realpath($root . $file));
    $is_library = is_file("$root/vendor/autoload.php") && preg_match('~^/vendor/.*\.(php|json)~is', $path);
    // The startup probe must not run the app.
    if (preg_match($private, $path) || $is_data || $is_library || $path === '/.well-known/muster-probe') {
        finish(404);
    }
    $directives = directives(is_dir($root . $path) ? index_in(rtrim($path, '/')) ?? $path : $file);
    if (is_denied($directives)) {
        finish(403);
    }
    return $directives;
}

function index_in(string $directory): ?string
{
    $exists = fn ($file) => is_file($_SERVER['DOCUMENT_ROOT'] . $file);
    return current(array_filter(["$directory/index.php", "$directory/index.html"], $exists)) ?: null;
}

/** Returns false if the server has found the right file by itself. Otherwise the script to run is in SCRIPT_FILENAME. */
function route(): bool
{
    $request = new Rewrite();
    $request->path = $path = preg_replace('~/+~', '/', '/' . rawurldecode(explode('?', $_SERVER['REQUEST_URI'], 2)[0]));
    $request->query = $query = $_SERVER['QUERY_STRING'] ??= '';
    redirect($directives = admit($path), $path, $query);
    for ($round = 1; $request->round($directives); $round++) {
        if ($round === ROUNDS_MAX) {
            error_log('.htaccess: the rewrites do not end');
            finish(500);
        }
        $_SERVER['REDIRECT_STATUS'] = '200';
        $_SERVER['REDIRECT_URL'] = $path;
        $directives = admit($request->path);
    }
    if ($request->query !== $query) {
        parse_str($_SERVER['QUERY_STRING'] = $request->query, $_GET);
        $_REQUEST = $_POST + $_GET;
    }
    if ($request->path === $path && !in_array(realpath($_SERVER['SCRIPT_FILENAME']), [false, __FILE__], true)) {
        admit($_SERVER['SCRIPT_NAME']);
        return false;
    }
    prepare($request->path);
    return true;
}

/** Sends the file for a path, or makes it the script. */
function prepare(string $path): void
{
    [$root, $file] = [$_SERVER['DOCUMENT_ROOT'], file_in($path)];
    $rest = (string) substr($path, strlen($file));
    if (!is_file($root . $file)) {
        // Before PHP 8.4, the server does not look for index.php if the path has a dot.
        $file = index_in(rtrim($path, '/')) ?? '/' . (getenv('MUSTER_PHP_INDEX') ?: 'index.php');
        is_file($root . $file) ? admit($file) : finish(404);
    }
    $extension = strtolower(pathinfo($file, PATHINFO_EXTENSION));
    if ($extension !== 'php') {
        header('Content-Type: ' . (TYPES[$extension] ?? 'application/octet-stream'));
        readfile($root . $file);
        exit;
    }
    unset($_SERVER['PATH_INFO']);
    $script = ['SCRIPT_FILENAME' => $root . $file, 'SCRIPT_NAME' => $file, 'PHP_SELF' => $file . $rest, 'PATH_INFO' => $rest];
    $_SERVER = array_filter($script) + $_SERVER;
    chdir(dirname($root . $file));
}

describe_origin();
keep_sessions();
if (!route()) {
    return false;
}
require $_SERVER['SCRIPT_FILENAME'];
