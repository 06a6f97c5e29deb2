import { type Command, Option } from 'commander'
import type { EntityKeys, StoredEntity } from '../../entities/index.js'
import { integerInRange, type PeerAddress } from '../common/arguments.js'
import { type PeerCommandOptions, createClient, formatExamples, peerCommand } from '../common/peer-command.js'
import { sanitize, print, printJSON, printValue, warn } from '../common/output.js'

interface EntitiesOptions extends PeerCommandOptions {
  readonly limit?: number
  readonly from?: string
  readonly delete?: boolean
}

/**
 * Adds the `entities` command, which lists the stored keys of an entity type, or prints or deletes an entity's state.
 */
export function entities(program: Command): void {
  peerCommand(program, 'entities')
    .description("list stored entities, or print or delete an entity's state")
    .argument('<type>', 'entity type, as passed to defineEntity()')
    .argument('[key]', 'entity key; omit it to list the stored keys')
    .option('--limit <count>', 'keys per page (default: 100)', integerInRange(1, 1_000))
    .option('--from <next>', 'continue from the cursor printed with the previous page')
    .addOption(new Option('--delete', 'close the entity and delete its state').conflicts(['limit', 'from']))
    .option('--json', 'output as JSON: { keys, next } or { state, version, isKept }')
    .addHelpText(
      'after',
      formatExamples('entities :1111 room', 'entities :1111 room tea', 'entities :1111 room tea --delete'),
    )
    .action(
      async (
        address: PeerAddress,
        type: string,
        key: string | undefined,
        options: EntitiesOptions,
        command: Command,
      ) => {
        const client = createClient(address, options)
        const { limit, from, json } = options
        const path = `/entities/${encodeURIComponent(type)}`
        if (type === '' || key === '') command.error('type and key must not be empty')
        if (key === undefined) {
          if (options.delete) command.error('--delete requires a key')
          const query = new URLSearchParams({ limit: String(limit ?? 100), ...(from !== undefined && { from }) })
          const page = (await client.request(`${path}?${String(query)}`)) as EntityKeys
          if (json) return printJSON(page)
          // A key with control characters is printed as JSON. Stripping them would show a different key.
          for (const each of page.keys) (sanitize(each) === each ? print : printJSON)(each)
          if (page.next !== undefined) warn(`there are more keys: add --from=${page.next}`)
          return
        }
        if (limit !== undefined || from !== undefined)
          command.error('--limit and --from only apply when listing keys; omit them or the key argument')
        const found = await client.request(`${path}/${encodeURIComponent(key)}`, {
          method: options.delete ? 'DELETE' : 'GET',
        })
        if (options.delete) return
        if (json) printJSON(found)
        else printValue((found as StoredEntity).state)
      },
    )
}
