import type { Command } from 'commander'
import { integerInRange, parseJSONOrString, type PeerAddress } from '../common/arguments.js'
import { type PeerCommandOptions, peerCommand, createClient, formatExamples } from '../common/peer-command.js'

/** Adds the `say` command, which sends an event to all peers. */
export function say(program: Command): void {
  peerCommand(program, 'say')
    .description('publish an event to all peers')
    .argument('<event>', 'event name')
    .argument('[data]', 'event data, parsed as JSON if valid and otherwise sent as text', parseJSONOrString)
    .option(
      '--ttl <seconds>',
      'how long the event is replayed to peers that join later (default: 20)',
      integerInRange(0, 31_536_000),
    )
    .option('--no-newcomers', 'do not replay the event to peers that join later')
    .addHelpText(
      'after',
      formatExamples('say :1111 order:new \'{"id":42}\'', 'say :1111 greeting hello --no-newcomers'),
    )
    .action(async (address: PeerAddress, event: string, data: unknown, options: SayCommandOptions) => {
      const query = new URLSearchParams()
      if (options.ttl !== undefined) query.set('durationMS', String(options.ttl * 1_000))
      if (!options.newcomers) query.set('newcomers', 'false')
      const path = `/events/${encodeURIComponent(event)}?${query.toString()}`
      await createClient(address, options).request(path, { method: 'POST', json: data ?? null })
    })
}

type SayCommandOptions = PeerCommandOptions & { readonly ttl?: number; readonly newcomers: boolean }
