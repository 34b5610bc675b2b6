# As writer.py.
def serve(delete, store)
  $stdin.each_line do |line|
    verb, *keys = line.split
    keys.each do |key|
      verb == "delete" ? delete.call(key) : store.call(key, "new")
    rescue StandardError => e
      warn "#{verb} #{key} #{e.inspect}"
    end
    puts "done"
    $stdout.flush
  end
end
