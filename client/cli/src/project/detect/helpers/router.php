<?php
// The router for PHP's built-in server: it keeps private files private, and sends unknown paths to index.php.

// In a function, because the app shares the global variables.
switch ((static function (): string {
    $root = $_SERVER['DOCUMENT_ROOT'];
    $path = rawurldecode(explode('?', $_SERVER['REQUEST_URI'], 2)[0]);
    $private = '~/\.(?!well-known/)|/(function\.toml|composer\.(json|lock)|auth\.json|Procfile|Dockerfile)(/|$)~';
    $data = '~\.(db|sqlite3?|sql|ini|inc|phtml|log|env)(-\w+)?$~i';
    $file = realpath($_SERVER['SCRIPT_FILENAME']);
    $is_library = is_file("$root/vendor/autoload.php") && preg_match('~^/+vendor/.*\.(php|json)~is', $path);
    // The startup probe must not run the app.
    if (preg_match($private, $path) || preg_match($data, $file) || $is_library || $path === '/.well-known/muster-probe') {
        return 'missing';
    }
    if (($_SERVER['HTTP_X_FORWARDED_PROTO'] ?? '') === 'https') {
        $_SERVER['HTTPS'] = 'on';
    }
    // Frameworks build their URLs from these.
    $host = parse_url('//' . ($_SERVER['HTTP_HOST'] ?? ''));
    $_SERVER['SERVER_NAME'] = $host['host'] ?? $_SERVER['SERVER_NAME'];
    $_SERVER['SERVER_PORT'] = (string) ($host['port'] ?? (isset($_SERVER['HTTPS']) ? 443 : 80));
    if ($file && $file !== __FILE__) {
        return 'found';
    }
    // Before PHP 8.4, the server does not look for index.php if the path has a dot.
    $index = getenv('MUSTER_PHP_INDEX') ?: 'index.php';
    $_SERVER['SCRIPT_FILENAME'] = "$root/$index";
    $_SERVER['SCRIPT_NAME'] = $_SERVER['PHP_SELF'] = "/$index";
    return is_file("$root/$index") ? 'index' : 'missing';
})()) {
    case 'found':
        return false;
    case 'index':
        chdir($_SERVER['DOCUMENT_ROOT']);
        require $_SERVER['SCRIPT_FILENAME'];
        break;
    default:
        http_response_code(404);
        echo "Not Found\n";
}
