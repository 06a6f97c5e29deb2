import { createHash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import t from 'tap'
import { schemaSql } from '../../../lib/queue/postgres/schema.js'
import { functionsVersion } from '../../../lib/queue/postgres/wire.js'

const statement = schemaSql('My-app').replaceAll(/^--.*\n/gm, '')

t.test('the schema SQL is one statement, with nothing that looks like a placeholder, escape or comment', async (t) => {
  t.match(statement.split('$migration$'), { length: 3, 0: /^do $/, 2: /^;\n$/ })
  t.equal(/[?%\\`@#]|\$[{\d]|(?<!:):\w|\{\{|--|\/\*|[^\n -~]/.exec(statement)?.[0], undefined)
})

t.test('the schema SQL does not change unless functionsVersion is increased', async (t) => {
  const hash = createHash('sha256').update(statement.replaceAll(/\s/g, '')).digest('hex').slice(0, 16)
  t.strictSame(
    [functionsVersion, hash],
    [7, 'e9dc23902f448932'],
    'a change reaches existing databases only under a new version',
  )
})

t.test('docs/postgres.sql matches the SQL for the default queue', async (t) => {
  const committed = readFileSync(new URL('../../../docs/postgres.sql', import.meta.url), 'utf8')
  t.ok(
    committed === schemaSql('telepathine'),
    'to rewrite it: node --import tsx lib/cli/main.ts sql > docs/postgres.sql',
  )
})
