import type { Command } from 'commander'
import { type PeerAddress, integerInRange } from './arguments.js'
import { type PeerCommandOptions, peerCommand, createClient } from './peer-command.js'
import type { StreamMessage } from './client.js'
import { print, printJSON, warn } from './output.js'
import { createInterruptSignal } from './shutdown.js'
import { waitForOutputDrain, waitForTerminalDrain } from './stdio.js'

/** Describes a command that prints events or key updates until Ctrl-C. */
export interface StreamCommandSpec {
  readonly name: 'hear' | 'know'
  readonly description: string
  /** What the pattern matches: `event` or `key`. */
  readonly subject: string
  /** Formats a message as a line of output. */
  readonly format: (line: StreamMessage) => string
}

/** Adds a command that prints events or key updates as a peer receives them. */
export function addStreamCommand(program: Command, { name, description, subject, format }: StreamCommandSpec): Command {
  return peerCommand(program, name)
    .description(description)
    .argument('[pattern]', `${subject} pattern; * matches one colon-separated segment, and ** matches any number`, '**')
    .option('--count <number>', 'exit after this many matches (default: run until Ctrl-C)', integerInRange(1, 2 ** 31))
    .option('--json', 'output newline-delimited JSON')
    .action(async (address: PeerAddress, pattern: string, options: PeerCommandOptions & { count?: number }) => {
      const client = createClient(address, options)
      const interrupted = createInterruptSignal()
      let left = options.count ?? Infinity
      let hasWaited = false
      try {
        const path = `/events?${name}=${encodeURIComponent(pattern)}`
        for await (const line of client.stream(path, { signal: interrupted })) {
          // Apply backpressure if the output is slow. Meanwhile, the peer buffers events up to its own limit, then
          // drops them and reports how many.
          await waitForTerminalDrain(interrupted)
          if (await waitForOutputDrain(interrupted)) hasWaited = true
          if (line.type === 'end') throw new Error(`${client.name} has stopped`)
          if (line.type === 'missed') {
            warn(`missed ${String(line['count'])}, because this command is reading too slowly`)
            if (hasWaited) process.exitCode = 1
            continue
          }
          if (options.json) printJSON(withoutType(line))
          else print(format(line))
          if (--left === 0) return
        }
        throw new Error(`${client.name} has stopped`)
      } catch (error) {
        if (!interrupted.aborted) throw error
      }
    })
}

function withoutType({ type: _, ...fields }: StreamMessage): object {
  return fields
}
