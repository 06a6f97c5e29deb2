/**
 * Runs the snippet from docs/postgres.md for each driver. This isn't a required check, because it installs the drivers
 * from the npm registry.
 */
import { execFile } from 'node:child_process'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { pathToFileURL } from 'node:url'
import { promisify } from 'node:util'
import t from 'tap'
import { Telepathine } from '../../../lib/index.js'
import { schemaSql } from '../../../lib/queue/postgres/schema.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { projectRoot } from '../../fixtures/script.js'
import { captureWarnings } from '../../fixtures/warnings.js'
import { noPostgres, postgres } from '../fixtures/postgres.js'

t.setTimeout(fileTimeoutMs)

const packages = ['pg@8.23.1', 'postgres@4.4.0', 'knex@3.3.0', 'drizzle-orm@0.45.4', 'kysely@0.28.21']

/** For each driver, the source of a module that defines `db`, `transact`, `migrate` and `end`. */
const programs: Readonly<Record<string, string>> = {
  pg: `import pg from 'pg'
    const db = new pg.Client(url)
    await db.connect()
    const transact = (act) => db.query('begin').then(() => act(db))
      .then(() => db.query('commit'), (error) => db.query('rollback').then(() => Promise.reject(error)))
    const [migrate, end] = [(text) => db.query(text, []), () => db.end()]`,
  'postgres.js': `import postgres from 'postgres'
    const db = postgres(url, { transform: postgres.camel })
    const [transact, migrate, end] = [(act) => db.begin(act), (text) => db.unsafe(text), () => db.end()]`,
  knex: `import knex from 'knex'
    const db = knex({ client: 'pg', connection: url })
    const [transact, migrate, end] = [(act) => db.transaction(act), (text) => db.schema.raw(text), () => db.destroy()]`,
  drizzle: `import { sql } from 'drizzle-orm'
    import { drizzle } from 'drizzle-orm/node-postgres'
    const db = drizzle(url)
    const transact = (act) => db.transaction(act)
    const [migrate, end] = [(text) => db.execute(sql.raw(text)), () => db.$client.end()]`,
  kysely: `import pg from 'pg'
    import { CompiledQuery, Kysely, PostgresDialect, sql } from 'kysely'
    const db = new Kysely({ dialect: new PostgresDialect({ pool: new pg.Pool({ connectionString: url }) }) })
    const transact = (act) => db.transaction().execute(act)
    const [migrate, end] = [(text) => sql.raw(text).execute(db), () => db.destroy()]`,
}

interface Driver {
  readonly db: unknown
  readonly transact: (act: (tx: unknown) => Promise<unknown>) => Promise<unknown>
  readonly migrate: (text: string) => Promise<unknown>
  readonly end: () => Promise<unknown>
  readonly clientOf: (tx: unknown) => { query(text: string, values: unknown[]): Promise<unknown> }
}

t.test('database drivers listed in docs/postgres.md', { skip: noPostgres ?? false }, async (t) => {
  const folder = t.testdir({ 'package.json': '{ "type": "module" }' })
  await promisify(execFile)('npm', ['install', '--no-audit', '--no-fund', ...packages], { cwd: folder })
  const guide = await readFile(join(projectRoot, 'docs/postgres.md'), 'utf8')
  const server = await postgres()
  t.teardown(() => server.remove())

  for (const [name, program] of Object.entries(programs)) {
    await t.test(`${name} can create the schema, and a job is stored only if its transaction commits`, async (t) => {
      const line = new RegExp(`^\\| ${name} \\|[^|]*\\| \`([^\`]*)\``, 'm').exec(guide)?.[1]
      const url = await server.fresh()
      const file = join(folder, `${name}.mjs`)
      const rest = `const clientOf = (tx) => (${line})\nexport { db, transact, migrate, end, clientOf }`
      await writeFile(file, `const url = '${url}'\n${program}\n${rest}`)
      const { db, transact, migrate, end, clientOf } = (await import(pathToFileURL(file).href)) as Driver
      for (const run of [1, 2]) await t.resolves(migrate(schemaSql('telepathine')), `run ${run}`)
      const queue = await openQueue(url)
      const peer = await new Telepathine(0).start().ready()
      const work = new Dispatcher(peer, { queue })
      t.teardown(async () => {
        await work.stop()
        await Promise.all([queue.close(), peer.stop(), end()])
      })
      work.serve('echo', (input) => input, { durable: true })

      const inputs = [`it's "$1" ? \\ :a`, 'large'.repeat(100_000)]
      let tokens: string[] = []
      const enqueueAll = async (tx: unknown): Promise<void> => {
        tokens = []
        for (const input of inputs)
          tokens.push(await work.enqueue('echo', input, { client: clientOf(tx), after: tokens }))
      }
      const warnings = await captureWarnings(async () => {
        await t.rejects(
          transact((tx) => enqueueAll(tx).then(() => Promise.reject(new Error('undo')))),
          /undo/,
        )
        t.strictSame(await Promise.all(tokens.map((token) => work.has(token))), [false, false])
        await transact(enqueueAll)
        t.ok((await Promise.all(tokens.map((token) => work.outcome(token)))).every((it, at) => it === inputs[at]))
      })
      t.strictSame(warnings, [])
      await t.rejects(enqueueAll(db), { code: 'ERR_OPTION', message: /^client is not in a transaction/ })
    })
  }
})
