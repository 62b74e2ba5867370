<?php
// Calls the methods named on standard input on one Symfony lock or semaphore, for
// test_libraries.py, and prints each result as JSON.

use Symfony\Component\Lock;
use Symfony\Component\Semaphore;

require 'Predis/autoload.php';
require 'Symfony/Component/Lock/autoload.php';
require 'Symfony/Component/Semaphore/autoload.php';

[, $driver, $url, $name, $ttl, $permits] = $argv;
if ($driver === 'predis') {
    $client = new Predis\Client($url);
} else {
    $parts = parse_url($url);
    $client = new Redis();
    $transport = $parts['scheme'] === 'rediss' ? 'tls' : 'tcp';
    $client->connect("$transport://{$parts['host']}", $parts['port']);
    $client->auth([$parts['user'], $parts['pass']]);
    $client->select((int) substr($parts['path'], 1));
}

if ($permits === '0') {
    $factory = new Lock\LockFactory(new Lock\Store\RedisStore($client));
    $lock = $factory->createLock($name, (float) $ttl, false);
} else {
    $factory = new Semaphore\SemaphoreFactory(new Semaphore\Store\RedisStore($client));
    $lock = $factory->createSemaphore($name, (int) $permits, 1, (float) $ttl, false);
}

while (($line = fgets(STDIN)) !== false) {
    $arguments = json_decode($line);
    $method = array_shift($arguments);
    echo json_encode($lock->$method(...$arguments)), "\n";
}
