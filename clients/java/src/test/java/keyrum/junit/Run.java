package keyrum.junit;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;
import org.junit.platform.launcher.listeners.SummaryGeneratingListener;
import org.junit.platform.launcher.listeners.TestExecutionSummary.Failure;

/**
 * The result of running sample tests, which may be meant to fail. Samples are static nested classes, which Maven skips.
 */
record Run(long passed, List<Throwable> failures, String printed) {
    static Run of(Class<?>... samples) {
        return of(Map.of(), samples);
    }

    static Run inParallel(int threads, Class<?>... samples) {
        var prefix = "junit.jupiter.execution.parallel.";
        return of(Map.of(prefix + "enabled", "true", prefix + "mode.default", "concurrent",
                prefix + "config.strategy", "fixed", prefix + "config.fixed.parallelism", String.valueOf(threads)),
                samples);
    }

    private static Run of(Map<String, String> configuration, Class<?>... samples) {
        var request = LauncherDiscoveryRequestBuilder.request()
                .selectors(Arrays.stream(samples).map(DiscoverySelectors::selectClass).toList())
                .configurationParameters(configuration);
        var listener = new SummaryGeneratingListener();
        var printed = new ByteArrayOutputStream();

        var standardError = System.err;
        System.setErr(new PrintStream(printed, true, UTF_8));
        try {
            LauncherFactory.create().execute(request.build(), listener);
        } finally {
            System.setErr(standardError);
        }

        var summary = listener.getSummary();
        var failures = summary.getFailures().stream().map(Failure::getException).toList();
        return new Run(summary.getTestsSucceededCount(), failures, printed.toString(UTF_8));
    }

    /** Returns the command that runs a sample in a new JVM. */
    static List<String> command(Class<?> sample, String... options) {
        var java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        var command = new ArrayList<>(List.of(java, "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"));
        command.addAll(List.of(options));
        command.addAll(List.of("-cp", System.getProperty("java.class.path"), Run.class.getName(), sample.getName()));
        return command;
    }

    /** Runs the named sample in parallel mode, and exits with 1 unless its tests pass. */
    public static void main(String[] arguments) throws ClassNotFoundException {
        var run = inParallel(2, Class.forName(arguments[0]));
        System.err.print(run);
        System.exit(run.passed > 0 && run.failures.isEmpty() ? 0 : 1);
    }

    Run expect(long passes, int failed) {
        assertEquals(List.of(passes, failed), List.of(passed, failures.size()), this::toString);
        return this;
    }

    static void assertContains(String text, String part) {
        assertTrue(text.contains(part), () -> "`" + part + "` is not in:\n" + text);
    }
}
