/** The message of a peer that needs an access token but has none. The dashboard and the CLI recognize it. */

const opening = 'the peer needs a token'

/** Returns the message. It must fit in the 123 bytes of a WebSocket close reason, which leaves 32 for `requests`. */
export function describeMissingToken(requests = 'this request'): string {
  return `${opening} for ${requests}, but has none: give it http.token, --token or TELEPATHINE_TOKEN`
}

/** Whether a message is from {@link describeMissingToken}, in which case no token that the user enters can work. */
export function isMissingToken(message: string | undefined): boolean {
  return message?.startsWith(opening) === true
}
