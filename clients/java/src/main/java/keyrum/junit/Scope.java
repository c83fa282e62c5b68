package keyrum.junit;

/** A fault or a set-up phase, for a {@code try} statement. */
public interface Scope extends AutoCloseable {
    /** Ends the fault or the phase. Does nothing if it has already ended, or if its test has. */
    @Override
    void close();
}
