# Ruby's client and Sidekiq with their Sentinel settings, for ../failover_sentinel.py. The worker of Sidekiq loads this file, too.
require "redis"
require "sidekiq"

$stdout.sync = true
SENTINELS = ENV.fetch("SENTINELS").split(",").map { |address| address.split(":") }.map { |host, port| { host: host, port: port.to_i } }
OPTIONS = { url: "redis://mymaster", sentinels: SENTINELS, role: :master, timeout: 0.5 }.freeze

Sidekiq.configure_client { |config| config.redis = OPTIONS.dup }
Sidekiq.configure_server { |config| config.redis = OPTIONS.dup }

class Job
  include Sidekiq::Worker

  def perform(number) = $stdout.write("done #{number}\n")
end

def count
  (1..).each do |number|
    yield number
    puts "sent #{number}"
  rescue StandardError => error
    warn "#{Time.now.to_f} #{error.inspect}"
  ensure
    sleep 0.05
  end
end

if $PROGRAM_NAME == __FILE__
  redis = Redis.new(OPTIONS.dup)
  count { |number| ARGV[0] == "sidekiq" ? Job.perform_async(number) : redis.rpush("redis-rb", number) }
end
