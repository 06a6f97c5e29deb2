import t from 'tap'
import { entryPointUrl, Script, scriptFile } from '../fixtures/script.js'
import { noPostgres, postgres } from '../queue/fixtures/postgres.js'

/**
 * Holds back the health check until stdin is closed, so that the test can suspend the server first. It then stops the
 * peer while that query is in flight, and prints the query's error.
 */
const program = `
import { once } from 'node:events'
import { Telepathine } from '${entryPointUrl('telepathine')}'
import { Dispatcher, openQueue } from '${entryPointUrl('telepathine/work')}'

const [url, ending] = process.argv.slice(2)
const queue = await openQueue(url)
const peer = await new Telepathine(0).start().ready()
new Dispatcher(peer, { queue })
const { engine } = queue
const outcome = engine.outcome.bind(engine)
const closed = once(process.stdin.resume(), 'end')
await new Promise((resolve) => {
  engine.outcome = async (token) => {
    console.log('checking')
    await closed
    const query = outcome(token)
    query.catch(({ message }) => console.log(message))
    resolve()
    return query
  }
})
await peer.stop()
console.log('stopped')
if (ending === 'exit') process.exit()
`

t.test('known issue: Slow exit with a stalled database', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  const path = await scriptFile(t, program)
  const scripts = [new Script(t, path, [server.url]), new Script(t, path, [server.url, 'exit'])] as const
  for (const script of scripts) await script.prints((lines) => lines.includes('checking'))
  server.pause()
  for (const { child } of scripts) child.stdin!.end()
  t.strictSame(await Promise.all(scripts.map(({ ended }) => ended)), [0, 0])

  const [waiting, exiting] = scripts
  t.match(
    waiting.stdout,
    /^checking\nstopped\n.*no response within 5 s/,
    'after stop(), the process keeps running until the health check times out',
  )
  t.strictSame(exiting.lines, ['checking', 'stopped'], "process.exit() doesn't wait for the query")
})
