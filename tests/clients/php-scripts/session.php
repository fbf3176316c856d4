<?php
// Usage: session.php ID [USER]
// One web request. It prints the session's user, and saves the session when its input ends. With USER, it logs that user in.
declare(strict_types=1);

// Ends a request that hangs, because the test waits for its line without a timeout.
pcntl_alarm(120);
session_id($argv[1]);
try {
    $started = session_start();
} catch (Throwable $error) {
    error_log((string) $error);
    $started = false;
}
if (isset($argv[2])) {
    $_SESSION['user'] = $argv[2];
}
echo match (true) {
    !$started => 'failed',
    session_id() !== $argv[1] => 'new ID',
    default => $_SESSION['user'] ?? 'empty',
}, "\n";

// Like most applications, it continues even if session_start() has failed.
stream_get_contents(STDIN);
$_SESSION['views'] = ($_SESSION['views'] ?? 0) + 1;
session_write_close();
