package keyrum.junit;

/**
 * Reports that a cluster could not start, or did not do what a test requested. It is no {@link Exception}, so that a
 * test that expects its application to fail does not pass with a misspelled fault.
 */
public final class KeyrumError extends Error {
    private static final long serialVersionUID = 1;

    KeyrumError(String message) {
        super(message);
    }

    KeyrumError(String message, Throwable cause) {
        super(message, cause);
    }
}
