import { type Command, Option } from 'commander'
import { integerInRange, parseAddressWithPath, type PeerAddress } from './arguments.js'
import { PeerClient } from './client.js'

/** Options shared by all commands that send requests to a peer. */
export interface PeerCommandOptions {
  readonly token?: string
  readonly json?: boolean
  /** How long to wait for an unresponsive peer, in seconds. */
  readonly answerTimeout?: number
  /** How long the requested operation can take, in seconds. It is added to the response timeout. */
  readonly timeout?: number
}

const defaultResponseTimeoutSeconds = 15

/** Adds a command that sends HTTP requests to a peer. Its first argument is the peer's address. */
export function peerCommand(program: Command, name: string): Command {
  return program
    .command(name)
    .argument('<host:port>', 'address of any peer that serves the HTTP API', parseAddressWithPath)
    .addOption(new Option('--token <token>', 'access token').env('TELEPATHINE_TOKEN').argParser(trimWhitespace))
    .option(
      '--answer-timeout <seconds>',
      'how long to wait for an unresponsive peer',
      integerInRange(1, 86_400),
      defaultResponseTimeoutSeconds,
    )
}

/** Removes surrounding whitespace, which env files often leave after a value. */
function trimWhitespace(text: string): string {
  return text.trim()
}

/** Creates an HTTP client for a peer. */
export function createClient(address: PeerAddress, options: PeerCommandOptions): PeerClient {
  const { token, answerTimeout = defaultResponseTimeoutSeconds, timeout = 0 } = options
  return new PeerClient(address, token, (answerTimeout + timeout) * 1_000)
}

/** Formats usage examples for the end of the `--help` text. */
export function formatExamples(...lines: readonly string[]): string {
  return `\nExamples:\n${lines.map((line) => `  telepathine ${line}`).join('\n')}`
}

/** Returns the URL path for a shared map's keys or, without a map, for the peer's own keys. */
export function statePath(map: string | undefined): string {
  return map === undefined ? '/state' : `/maps/${encodeURIComponent(map)}`
}
