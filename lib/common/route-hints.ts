/**
 * Lets `queue.peers()` give the route to its database to a peer that searches its own address. A seed function returns
 * only addresses, and may filter or join them, so the hint travels beside the result.
 */

/** Resolves to the local address of a connection to a server that all peers use; to undefined if there is none. */
export type RouteHint = () => Promise<string | undefined>

const listeners = new Set<(hint: RouteHint) => void>()

export function giveRouteHint(hint: RouteHint): void {
  for (const listener of listeners) listener(hint)
}

/** Returns a function that removes the listener. */
export function onRouteHint(listener: (hint: RouteHint) => void): () => void {
  listeners.add(listener)
  return () => void listeners.delete(listener)
}
