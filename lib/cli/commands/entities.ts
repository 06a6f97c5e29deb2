import { type Command, Option } from 'commander'
import type { EntityKeys, StoredEntity } from '../../entities/index.js'
import { integer, type PeerAddress } from '../common/arguments.js'
import { type AskOptions, clientFor, examples, peerCommand } from '../common/ask.js'
import { plain, print, printJSON, printValue, warn } from '../common/output.js'

interface EntitiesOptions extends AskOptions {
  readonly limit?: number
  readonly from?: string
  readonly delete?: boolean
}

/** Adds the command `entities`: lists the stored keys of a type, and prints or deletes a state. */
export function entities(program: Command): void {
  peerCommand(program, 'entities')
    .description('list the stored keys of a type of entities, or print or delete the state of one')
    .argument('<type>', 'the name that defineEntity() got')
    .argument('[key]', 'print the state of this key')
    .option('--limit <count>', 'keys of the page (default: 100)', integer(1, 1_000))
    .option('--from <next>', 'begin where the page before has ended')
    .addOption(new Option('--delete', 'close the entity, and delete its state').conflicts(['limit', 'from']))
    .option('--json', 'print JSON: keys and next, or state, version and isKept')
    .addHelpText(
      'after',
      examples('entities :1111 room', 'entities :1111 room tea', 'entities :1111 room tea --delete'),
    )
    .action(
      async (
        address: PeerAddress,
        type: string,
        key: string | undefined,
        options: EntitiesOptions,
        command: Command,
      ) => {
        const client = clientFor(address, options)
        const { limit, from, json } = options
        const path = `/entities/${encodeURIComponent(type)}`
        if (type === '' || key === '') command.error('type and key must not be empty')
        if (key === undefined) {
          if (options.delete) command.error('--delete needs a key')
          const query = new URLSearchParams({ limit: String(limit ?? 100), ...(from !== undefined && { from }) })
          const page = (await client.ask(`${path}?${String(query)}`)) as EntityKeys
          if (json) return printJSON(page)
          // A key with control characters is printed as JSON. Stripping them would show a different key.
          for (const each of page.keys) (plain(each) === each ? print : printJSON)(each)
          if (page.next !== undefined) warn(`there are more keys: add --from=${page.next}`)
          return
        }
        if (limit !== undefined || from !== undefined) command.error('--limit and --from list keys, and take no key')
        const found = await client.ask(`${path}/${encodeURIComponent(key)}`, {
          method: options.delete ? 'DELETE' : 'GET',
        })
        if (options.delete) return
        if (json) printJSON(found)
        else printValue((found as StoredEntity).state)
      },
    )
}
