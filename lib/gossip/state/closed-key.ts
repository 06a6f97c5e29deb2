/**
 * The key that a peer sets when it has closed its TCP port but is still finishing its work. A refused connection then
 * doesn't prove that its process has exited.
 */
export const portClosedKey = '\0vclosed'
