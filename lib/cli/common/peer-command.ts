import { type Command, Option } from 'commander'
import { integerInRange, parseAddressWithPath, type PeerAddress } from './arguments.js'
import { PeerClient } from './client.js'

/** Options of every command that sends a request to a peer. */
export interface PeerCommandOptions {
  readonly token?: string
  readonly json?: boolean
  /** Seconds. */
  readonly answerTimeout?: number
  /** Seconds that the work of the command may take; the peer has these too. */
  readonly timeout?: number
}

const defaultResponseTimeoutSeconds = 15

/** Adds a command that sends HTTP requests to a peer. The first argument is the address. */
export function peerCommand(program: Command, name: string): Command {
  return program
    .command(name)
    .argument('<host:port>', 'address of any peer that serves the HTTP API', parseAddressWithPath)
    .addOption(new Option('--token <token>', 'access token').env('TELEPATHINE_TOKEN').argParser(trimmed))
    .option(
      '--answer-timeout <seconds>',
      'how long to wait for an unresponsive peer',
      integerInRange(1, 86_400),
      defaultResponseTimeoutSeconds,
    )
}

/** Removes blanks, which environment files often leave after a value. */
function trimmed(text: string): string {
  return text.trim()
}

/** Creates an HTTP client for a peer. */
export function createClient(address: PeerAddress, options: PeerCommandOptions): PeerClient {
  const { token, answerTimeout = defaultResponseTimeoutSeconds, timeout = 0 } = options
  return new PeerClient(address, token, (answerTimeout + timeout) * 1_000)
}

/** Examples for the end of the `--help` text. */
export function examples(...lines: readonly string[]): string {
  return `\nExamples:\n${lines.map((line) => `  telepathine ${line}`).join('\n')}`
}

/** The path of a peer's keys, or of a shared map. */
export function statePath(map: string | undefined): string {
  return map === undefined ? '/state' : `/maps/${encodeURIComponent(map)}`
}
