<?php

// The access rules, redirects and rewrites of Apache's .htaccess files. `htaccess.rs` names what is not followed here.

namespace Muster;

/** Ends a request that the app does not get. */
function finish(int $status, string $location = ''): void
{
    if ($location !== '') {
        header('Location: ' . escape('/[^!-~]/', $location));
    }
    http_response_code($status);
    exit([403 => "Forbidden\n", 404 => "Not Found\n", 410 => "Gone\n"][$status] ?? '');
}

function escape(string $characters, string $text): string
{
    return preg_replace_callback($characters, fn ($found) => rawurlencode($found[0]), $text);
}

/** The groups, or null without a match. A pattern that fails may be one that denies access, so it fails the request. */
function groups(string $pattern, string $text, bool $ignores_case = false): ?array
{
    $count = preg_match("\1$pattern\1sD" . ($ignores_case ? 'i' : ''), $text, $groups);
    if ($count === false) {
        error_log(".htaccess: the pattern $pattern fails");
        finish(500);
    }
    return $count ? $groups : null;
}

/** The directives for a path, outermost first: [name, arguments, directory, the innermost <Files> section or 0]. */
function directives(string $path): array
{
    [$all, $directory, $root] = [[], '', $_SERVER['DOCUMENT_ROOT']];
    foreach (explode('/', rtrim($path, '/')) as $part) {
        $directory .= "$part/";
        if (!is_dir($root . $directory)) {
            break;
        }
        $text = is_file("$root$directory.htaccess") ? file_get_contents("$root$directory.htaccess") : '';
        [$sections, $files] = [[], 0];
        foreach (preg_split('/[\r\n]+/', preg_replace('/^\xEF\xBB\xBF|\\\\\r?\n/', '', $text)) as $number => $line) {
            $line = preg_replace('/^(<.*)>$/', '$1', trim($line));
            preg_match_all('/(?|"((?:\\\\.|[^"])*)"|\'([^\']*)\'|((?:\\\\ |\S)+))/', $line, $found);
            $words = $found[1];
            $name = strtolower(array_shift($words) ?: '#');
            if (strpos($name, '</') === 0) {
                array_pop($sections);
                $files = strpos($name, '</files') === 0 ? 0 : $files;
            } elseif ($name[0] === '<') {
                $sections[] = applies(substr($name, 1), $words + ['', ''], basename($path));
                $files = strpos($name, '<files') === 0 ? $number + 1 : $files;
            } elseif (!in_array(false, $sections, true)) {
                // An unknown section can only take access away.
                if (!in_array(null, $sections, true) || preg_match('/^(deny\s+from\s+all|require\s++(?!all\s+granted|not\s))/i', $line)) {
                    $all[] = [$name, $words + ['', '', ''], $directory, $files];
                }
            }
        }
    }
    return $all;
}

/** Null for an unknown section. */
function applies(string $section, array $words, string $file): ?bool
{
    switch ($section) {
        case 'ifmodule':
        case 'ifversion':
            return !preg_match('/^[!<]/', $words[0]);
        case 'files':
            return $words[0] === '~' ? groups($words[1], $file) !== null : fnmatch($words[0], $file);
        case 'filesmatch':
            return groups($words[0], $file) !== null;
        case 'limit':
        case 'limitexcept':
            return in_array(str_replace('HEAD', 'GET', $_SERVER['REQUEST_METHOD']), $words, true) === ($section === 'limit');
        default:
            return $section === 'requireall' ? true : null;
    }
}

/** Passwords and addresses are not checked, so a rule that asks for one admits nobody. */
function is_denied(array $directives): bool
{
    // As in Apache, a later scope replaces an earlier one, and <Files> sections come after all directories.
    $scopes = [[], []];
    foreach ($directives as [$name, $words, $directory, $files]) {
        $scopes[$files ? 1 : 0]["$directory $files"][$name][] = strtolower(trim(implode(' ', $words)));
    }
    $by_require = $by_order = false;
    foreach (array_merge(...$scopes) as $scope) {
        if (isset($scope['require'])) {
            $by_require = (bool) preg_grep('/^(?!all granted|not )/', $scope['require']);
        }
        if (isset($scope['order']) || isset($scope['allow']) || isset($scope['deny'])) {
            [$allows, $denies] = [preg_grep('/^from all\b/', $scope['allow'] ?? []), preg_grep('/^from all\b/', $scope['deny'] ?? [])];
            $by_order = preg_grep('/^(allow|mutual)/', $scope['order'] ?? []) ? $denies || !$allows : $denies && !$allows;
        }
    }
    return $by_require || $by_order;
}

/** Follows Redirect and RedirectMatch. */
function redirect(array $directives, string $path, string $query): void
{
    foreach ($directives as [$name, $words]) {
        if ($name !== 'redirect' && $name !== 'redirectmatch') {
            continue;
        }
        $status = status($words[0]);
        [$from, $to] = array_slice($words, $status ? 1 : 0);
        if ($name === 'redirect') {
            [$from, $to] = ['^' . preg_quote($from) . (substr($from, -1) === '/' ? '(.*)' : '(/.*|$)'), $to . '$1'];
        }
        if ($groups = groups($from, $path)) {
            $to = preg_replace_callback('/\$(\d)/', fn ($found) => escape('/[%?#\\\\]/', $groups[$found[1]] ?? ''), $to);
            finish($status ?: 302, $status >= 400 ? '' : $to . ($query === '' || strpos($to, '?') ? '' : "?$query"));
        }
    }
}

function status(string $word): int
{
    return ['permanent' => 301, 'temp' => 302, 'seeother' => 303, 'gone' => 410][strtolower($word)] ?? (int) $word;
}

/** The part of a path that names a file, as `/a.php` in `/a.php/b`, or else all of it. */
function file_in(string $path): string
{
    $file = '';
    foreach (explode('/', substr($path, 1)) as $part) {
        $file .= "/$part";
        if (!is_dir($_SERVER['DOCUMENT_ROOT'] . $file)) {
            break;
        }
    }
    return is_file($_SERVER['DOCUMENT_ROOT'] . $file) ? $file : $path;
}

/** A request on its way through the RewriteRules. */
final class Rewrite
{
    public string $path;
    public string $query;
    private bool $has_ended = false;
    /** The path at the start of this round. */
    private string $uri;
    /** The groups of the rule under `$`, and those of its last condition under `%`. */
    private array $groups;

    /** Applies the rules of the innermost directory that has any. Returns whether the path has changed. */
    public function round(array $directives): bool
    {
        [$this->uri, $is_on, $directory, $rules] = [$this->path, false, null, []];
        foreach ($directives as [$name, $words, $place]) {
            if (strpos($name, 'rewrite') === 0 && $place !== $directory) {
                [$directory, $base, $rules, $conditions] = [$place, $place, [], []];
            }
            if ($name === 'rewriteengine') {
                $is_on = strtolower($words[0]) === 'on';
            } elseif ($name === 'rewritebase' && is_dir($_SERVER['DOCUMENT_ROOT'] . $words[0])) {
                // Any other base is where the author's own server had the project.
                $base = rtrim($words[0], '/') . '/';
            } elseif ($name === 'rewritecond') {
                $conditions[] = $words;
            } elseif ($name === 'rewriterule') {
                [$rules[], $conditions] = [[$words, $conditions], []];
            }
        }
        for ($at = 0; $is_on && !$this->has_ended && $at < count($rules); $at++) {
            [[$pattern, $target, $list], $conditions] = $rules[$at];
            [$flags, $this->groups] = [self::flags($list), []];
            $subject = strpos("$this->path/", $directory) === 0 ? (string) substr($this->path, strlen($directory)) : $this->path;
            if ($this->test('$', $pattern, $subject, $flags) && $this->hold($conditions) && $this->apply($target, $flags, $base)) {
                $this->has_ended = isset($flags['END']);
                $at += isset($flags['L']) || isset($flags['PT']) ? count($rules) : max(0, (int) ($flags['S'][0] ?? 0));
            }
        }
        return $this->path !== $this->uri;
    }

    private static function flags(string $list): array
    {
        $flags = [];
        foreach (explode(',', trim($list, '[]')) as $flag) {
            [$name, $value] = explode('=', $flag, 2) + ['', ''];
            $flags[strtoupper($name)][] = $value;
        }
        return $flags;
    }

    private function hold(array $conditions): bool
    {
        $holds = false;
        foreach ($conditions as [$subject, $pattern, $list]) {
            $flags = self::flags($list);
            $holds = $holds || $subject !== 'expr' && $this->test('%', $pattern, $this->expand($subject), $flags);
            if (!$holds && !isset($flags['OR'])) {
                return false;
            }
            $holds = $holds && isset($flags['OR']);
        }
        return true;
    }

    private function test(string $sign, string $given, string $subject, array $flags): bool
    {
        $pattern = ltrim($given, '!');
        $of_file = ['-f' => 'is_file', '-s' => 'is_file', '-d' => 'is_dir', '-l' => 'is_link'][strtolower($pattern)] ?? null;
        if ($sign === '%' && $of_file) {
            $holds = $of_file($subject);
        } elseif ($sign === '%' && strpos($pattern, '=') === 0) {
            $holds = (isset($flags['NC']) ? 'strcasecmp' : 'strcmp')($subject, trim(substr($pattern, 1), '"')) === 0;
        } elseif ($holds = groups($pattern, $subject, isset($flags['NC']))) {
            $this->groups[$sign] = $holds;
        }
        return (bool) $holds === ($pattern === $given);
    }

    /** Returns false if the rule is skipped. */
    private function apply(string $target, array $flags, string $base): bool
    {
        foreach ($flags['E'] ?? [] as $assignment) {
            [$name, $value] = explode(':', $assignment, 2) + ['', ''];
            $_SERVER[$name] = $this->expand($value);
        }
        $status = isset($flags['F']) ? 403 : (isset($flags['G']) ? 410 : status($flags['R'][0] ?? ''));
        if ($status >= 400) {
            finish($status);
        }
        if ($target === '-') {
            return true;
        }
        // It is split first, so that a `?` in a group starts no query.
        [$path, $own] = explode('?', $target, 2) + ['', null];
        $keeps_query = !isset($flags['QSD']) && ($own === null || isset($flags['QSA']));
        $query = trim($this->expand($own ?? '', isset($flags['B'])) . '&' . ($keeps_query ? $this->query : ''), '&');
        $path = preg_replace('~^' . preg_quote($_SERVER['DOCUMENT_ROOT'], '~') . '(?=/)~', '', $this->expand($path));
        $url = preg_match('~^(http|%\{)~', $target) ? groups('^https?://[^/]*(.*)', $path) : null;
        $path = $url ? $path : preg_replace('~/(\.?/)+~', '/', strpos($path, '/') === 0 ? $path : $base . $path);
        // A local cluster has neither HTTPS nor the site's real name.
        if ($url && $url[1] === $this->uri && preg_match('/\.localhost$/', $_SERVER['SERVER_NAME'])) {
            return false;
        }
        if ($url || isset($flags['R'])) {
            finish($status ?: 302, escape(isset($flags['NE']) ? '/\\\\/' : '/[%?#\\\\]/', $path) . ($query === '' ? '' : "?$query"));
        }
        [$this->path, $this->query] = [$path, $query];
        return true;
    }

    private function expand(string $text, bool $escapes = false): string
    {
        return preg_replace_callback('/\\\\(.)|([$%])(\d)|%\{([^}]*)\}/', function (array $found) use ($escapes): string {
            if (isset($found[4])) {
                return $this->variable($found[4]);
            }
            $value = isset($found[3]) ? $this->groups[$found[2]][$found[3]] ?? '' : $found[1];
            return $escapes ? urlencode($value) : $value;
        }, $text);
    }

    private function variable(string $name): string
    {
        if (preg_match('/^(?|ENV:(.+)|(HTTP[_:].+|DOCUMENT_ROOT|REQUEST_METHOD|SERVER_NAME|SERVER_PORT))$/', $name, $found)) {
            return $_SERVER[$found[1]] ?? $_SERVER[strtoupper(strtr($found[1], ':-', '__'))] ?? (string) getenv($found[1]);
        }
        $file = $_SERVER['DOCUMENT_ROOT'] . file_in($this->path);
        return [
            'HTTPS' => $_SERVER['HTTPS'] ?? 'off',
            'QUERY_STRING' => $this->query,
            'REQUEST_FILENAME' => $file,
            'REQUEST_SCHEME' => $_SERVER['REQUEST_SCHEME'],
            'REQUEST_URI' => $this->uri,
            'SCRIPT_FILENAME' => $file,
            'THE_REQUEST' => "$_SERVER[REQUEST_METHOD] $_SERVER[REQUEST_URI] $_SERVER[SERVER_PROTOCOL]",
        ][$name] ?? '';
    }
}
