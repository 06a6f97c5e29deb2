import type { Command } from 'commander'
import { formatExamples } from '../common/peer-command.js'
import { addStreamCommand } from '../common/stream-command.js'
import { sanitize } from '../common/output.js'

/** Adds the `hear` command, which prints events as they arrive. */
export function hear(program: Command): void {
  addStreamCommand(program, {
    name: 'hear',
    description: 'stream events from all peers',
    subject: 'event',
    format: ({ event, from, data }) => sanitize(`${String(from)} ${String(event)} ${JSON.stringify(data)}`),
  }).addHelpText('after', formatExamples('hear :1111', "hear :1111 'order:*' --json"))
}
