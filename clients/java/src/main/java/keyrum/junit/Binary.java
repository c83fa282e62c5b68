package keyrum.junit;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.File;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.lang.ProcessBuilder.Redirect;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.List;

/**
 * A process of the {@code keyrum} binary.
 *
 * @param log the process's standard error, in an unlinked file. Unlike a pipe, a file never blocks the process.
 */
record Binary(Process process, InputStream log) {
    /**
     * Starts the binary that {@code KEYRUM_BIN} names, or else {@code keyrum}, in the environment of {@code builder}.
     */
    static Binary start(ProcessBuilder builder, List<String> arguments) throws IOException {
        var named = System.getenv("KEYRUM_BIN");
        var command = new ArrayList<>(arguments);
        command.add(0, named == null || named.isEmpty() ? "keyrum" : named);

        File file = Files.createTempFile("keyrum-", ".log").toFile();
        var log = new FileInputStream(file);
        try {
            return new Binary(builder.command(command).redirectError(Redirect.to(file)).start(), log);
        } catch (IOException error) {
            log.close();
            throw new KeyrumError("cannot start " + command.get(0) + ". In the Keyrum repository, run "
                    + "`cargo build --release --package keyrum`, then add target/release to PATH or set KEYRUM_BIN to "
                    + "the binary", error);
        } finally {
            Files.delete(file.toPath());
        }
    }

    /** Returns what the process has written to standard error since the last call. */
    String readLog() {
        try {
            return new String(log.readAllBytes(), UTF_8);
        } catch (IOException error) {
            return "Its output is not available: " + error;
        }
    }
}
