// Checks that jetcd keeps its watch if the server restarts and no longer accepts its token.
//
// Usage: ExpiredToken.java BEFORE AFTER DIRECTORY TOKEN_OPTIONS. The two programs take etcd's flags, and run in turn on
// the data directory. The options are those of --auth-token.

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;

static final String URL = "http://127.0.0.1:25400";
static final int TOKEN_TTL_SECONDS = 5;
static final int TIMEOUT_SECONDS = 60;
static final ByteSequence ROOT = bytes("root");
static final ByteSequence PASSWORD = bytes("secret");
static final ByteSequence KEY = bytes("key");

void main(String[] args) {
    // jetcd's threads would keep the process alive.
    try {
        check(args[0], args[1], args[2], args[3]);
        System.exit(0);
    } catch (Exception error) {
        error.printStackTrace();
        System.exit(1);
    }
}

void check(String before, String after, String directory, String tokens) throws Exception {
    Process server = start(before, directory, tokens);
    try (Client admin = Client.builder().endpoints(URL).build()) {
        admin.getAuthClient().userAdd(ROOT, PASSWORD).get(TIMEOUT_SECONDS, SECONDS);
        admin.getAuthClient().userGrantRole(ROOT, ROOT).get(TIMEOUT_SECONDS, SECONDS);
        admin.getAuthClient().authEnable().get(TIMEOUT_SECONDS, SECONDS);
    }
    Client watcher = logIn();
    Recorder first = new Recorder(watcher);
    first.expect("created");

    // Polling for the expiry would extend the token.
    SECONDS.sleep(2 * TOKEN_TTL_SECONDS);
    put("before the restart");
    first.expect("before the restart");

    server.destroy();
    server.waitFor();
    start(after, directory, tokens);
    put("after the restart");
    first.expect("created");
    first.expect("after the restart");

    Recorder second = new Recorder(watcher);
    second.expect("created");
    put("for both");
    first.expect("for both");
    second.expect("for both");
}

Process start(String program, String directory, String tokens) throws Exception {
    List<String> command = List.of(program, "--data-dir", directory, "--listen-client-urls", URL,
            "--advertise-client-urls", URL, "--listen-peer-urls", "http://127.0.0.1:25401", "--bcrypt-cost", "4",
            "--auth-token", tokens, "--auth-token-ttl", String.valueOf(TOKEN_TTL_SECONDS), "--log-level", "error");
    Process server = new ProcessBuilder(command).inheritIO().start();
    Runtime.getRuntime().addShutdownHook(new Thread(server::destroyForcibly));
    while (server.isAlive()) {
        try {
            URI.create(URL + "/readyz").toURL().openStream().close();
            return server;
        } catch (IOException _) {
            Thread.sleep(50);
        }
    }
    throw new IllegalStateException(program + " has exited");
}

Client logIn() {
    return Client.builder().endpoints(URL).user(ROOT).password(PASSWORD).build();
}

/** Writes through another client, because a request of the watcher would replace its token. */
void put(String value) throws Exception {
    try (Client writer = logIn()) {
        writer.getKVClient().put(KEY, bytes(value)).get(TIMEOUT_SECONDS, SECONDS);
    }
}

static ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
}

/** Watches the key, and records each creation of the watch, each value, and its end. */
static final class Recorder implements Watch.Listener {
    private final BlockingQueue<String> received = new LinkedBlockingQueue<>(100);

    Recorder(Client client) {
        client.getWatchClient().watch(KEY, WatchOption.builder().withCreateNotify(true).build(), this);
    }

    void expect(String expected) throws InterruptedException {
        String found = received.poll(TIMEOUT_SECONDS, SECONDS);
        if (!expected.equals(found)) {
            throw new IllegalStateException("expected '" + expected + "', but got '" + found + "'");
        }
    }

    @Override
    public void onNext(WatchResponse response) {
        if (response.isCreatedNotify()) {
            received.add("created");
        }
        response.getEvents().forEach(event -> received.add(event.getKeyValue().getValue().toString(UTF_8)));
    }

    /** jetcd also reports the errors from which it recovers. */
    @Override
    public void onError(Throwable error) {
        IO.println("the watch reports: " + error.getMessage());
    }

    @Override
    public void onCompleted() {
        received.add("the end of the watch");
    }
}
