package keyrum.junit;

/** Reports that a cluster could not start, or did not do what a test requested. */
public final class KeyrumException extends RuntimeException {
    private static final long serialVersionUID = 1;

    KeyrumException(String message) {
        super(message);
    }

    KeyrumException(String message, Throwable cause) {
        super(message, cause);
    }
}
