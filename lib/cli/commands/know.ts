import type { Command } from 'commander'
import { formatExamples } from '../common/peer-command.js'
import { addStreamCommand } from '../common/stream-command.js'
import { sanitize } from '../common/output.js'

/** Adds the `know` command, which prints keys as they change. */
export function know(program: Command): void {
  addStreamCommand(program, {
    name: 'know',
    description: 'stream key updates from all peers',
    subject: 'key',
    format: ({ peer, key, value }) => sanitize(`${String(peer)} ${String(key)} ${JSON.stringify(value)}`),
  }).addHelpText('after', formatExamples('know :1111', "know :1111 'price:*' --json"))
}
