import { routeURL } from './address.js'
import type { Feed } from './feed.js'

/** The result of a {@link request}. */
export interface RequestResult {
  readonly isOk: boolean
  /** The response body, or a user-facing message. */
  readonly text: string
}

/** Sends a request to the peer, with the token if the user entered one. Never rejects. */
export async function request(feed: Feed, method: string, path: string, json?: unknown): Promise<RequestResult> {
  const { token } = feed
  const headers = {
    accept: 'application/json',
    ...(json !== undefined && { 'content-type': 'application/json' }),
    ...(token !== undefined && { authorization: `Bearer ${token}` }),
  }
  try {
    const body = json === undefined ? null : JSON.stringify(json)
    const response = await fetch(routeURL(path), { method, headers, body, cache: 'no-store', redirect: 'error' })
    const text = (await response.text()).trim()
    return {
      isOk: response.ok,
      text: response.ok ? text || 'done' : parseErrorMessage(text) || `status ${response.status}`,
    }
  } catch {
    return { isOk: false, text: 'no response from the peer' }
  }
}

function parseErrorMessage(text: string): string {
  try {
    const { error } = JSON.parse(text) as { error?: { code?: string; message?: string } }
    return [error?.code, error?.message].filter((part) => part !== undefined).join(': ')
  } catch {
    return text
  }
}

/** Parses user input as JSON, or returns it as a string if it isn't valid JSON. */
export function parseInput(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return text
  }
}

/**
 * Percent-encodes the segments and joins them into a URL path. A lone surrogate can't be encoded, so it becomes U+FFFD.
 */
export function buildPath(...segments: readonly string[]): string {
  return `/${segments.map((segment) => encodeURIComponent(segment.replaceAll(/\p{Surrogate}/gu, '\ufffd'))).join('/')}`
}
