/**
 * The key of a peer that has closed its TCP port, and still finishes its work. A refused dial is then no proof that its
 * process is gone.
 */
export const portClosedKey = '\0vclosed'
