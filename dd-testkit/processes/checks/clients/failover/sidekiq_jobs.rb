# frozen_string_literal: true

# A Sidekiq producer and worker. `src/failover/frameworks.rs` describes the input and output.

$stdout.sync = true
Sidekiq.logger = Sidekiq::Logger.new($stderr, level: :warn)
Redis.silence_deprecations = true

# Reports that it ran.
class Job
  include Sidekiq::Worker

  # @param id [String]
  # @return [void]
  def perform(id)
    $stdout.write("ran #{id}\n")
  end
end

# Reports every BRPOP and its reply, including those that redis-rb retries silently.
module ReportPops
  # @param command [Array]
  # @return [void]
  def write(command)
    super
    @popping = command.first == :brpop
    $stdout.write("brpop\n") if @popping
  end

  # @return [Object] the reply
  def read
    return super unless @popping

    # redis-rb calls this method again for each element of the reply.
    @popping = false
    reply = super
    $stdout.write("popped #{JSON.parse(reply.last)['args'].first if reply.is_a?(Array)}\n")
    reply
  end
end
Redis::Connection::Ruby.prepend(ReportPops)

Sidekiq.configure_server do |config|
  config.redis = { driver: :ruby, network_timeout: 5 }
  config.on(:startup) do
    Thread.new do
      $stdin.each_line(chomp: true) do |id|
        Job.perform_async(id)
        $stdout.write("acked #{id}\n")
      rescue Redis::BaseError, SystemCallError, IOError, OpenSSL::SSL::SSLError => e
        warn e.inspect
        $stdout.write("failed\n")
      end
      exit!(true)
    end
  end
end
