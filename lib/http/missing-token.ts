/** The message of a peer that needs an access token but has none. The dashboard and the CLI recognize it. */

const opening = 'the peer needs an access token'

/** Returns the message. It fits in the 123 bytes of a WebSocket close reason. */
export function describeMissingToken(isForwarded: boolean): string {
  const requests = isForwarded ? 'requests through a proxy' : 'this request'
  return `${opening} for ${requests}, but has none: restart it with http.token or --token`
}

/** Whether a message is from {@link describeMissingToken}, in which case no token that the user enters can work. */
export function isMissingToken(message: string | undefined): boolean {
  return message?.startsWith(opening) === true
}
