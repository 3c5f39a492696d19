<?php
// Predis with its Sentinel settings, for ../failover_sentinel.py. As in a web request, each number gets a new client, which reads first.
require "Predis/Autoloader.php";
Predis\Autoloader::register();

$sentinels = array_map(fn($address) => "tcp://$address?read_write_timeout=0.5", explode(",", getenv("SENTINELS")));
$options = ["replication" => "sentinel", "service" => "mymaster", "parameters" => ["read_write_timeout" => 0.5]];

for ($number = 1;; $number++) {
    try {
        $client = new Predis\Client($sentinels, $options);
        $client->llen("predis");
        $client->rpush("predis", $number);
        echo "sent $number\n";
    } catch (Exception $error) {
        fwrite(STDERR, microtime(true) . " " . $error->getMessage() . "\n");
    }
    usleep(50000);
}
