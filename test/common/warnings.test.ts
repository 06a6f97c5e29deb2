import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import t from 'tap'
import { warnUnheard } from '../../lib/common/warnings.js'
import { Telepathine } from '../../lib/index.js'
import { childEnv } from '../fixtures/script.js'
import { long } from '../fixtures/long.js'

/** The warnings of the process while something runs, and until all that it started is over. */
async function warnings(run: () => unknown): Promise<Error[]> {
  const seen: Error[] = []
  const take = (warning: Error): void => void seen.push(warning)
  process.on('warning', take)
  await run()
  await new Promise((resolve) => setImmediate(resolve))
  process.off('warning', take)
  return seen
}

t.test('an error without a listener becomes a warning with its stack, once for each origin', async (t) => {
  const fail = (): Error => new TypeError('no customer')
  const seen = await warnings(() => {
    for (let i = 0; i < 3; i++) warnUnheard(fail())
    warnUnheard(new Error('elsewhere'))
  })
  t.strictSame(
    seen.map(({ name, message }) => [name, message]),
    [
      ['TypeError', 'no customer'],
      ['Error', 'elsewhere'],
    ],
  )
  t.match((seen[0] as { detail?: string }).detail, /at fail .*warnings\.test/)
})

t.test('an error of a handler becomes a warning unless error has a listener', async (t) => {
  const peer = new Telepathine(0)
  const order: { customer?: { name: string } } = {}
  const greet = (): void => void order.customer!.name.length
  const start = async (): Promise<void> => {
    await peer.start(greet).ready()
    await peer.stop()
  }
  t.match(await warnings(start), [{ name: 'TypeError', message: /undefined/ }])
  const errors: Error[] = []
  peer.on('error', (error) => errors.push(error))
  t.strictSame(await warnings(start), [])
  t.match(errors, [{ name: 'TypeError' }])
})

long('a process that ends while ready() waits for start() prints a warning', async (t) => {
  const source = `
    import { Telepathine } from ${JSON.stringify(new URL('../../lib/index.ts', import.meta.url).href)}
    void new Telepathine(4711).ready()
    const started = new Telepathine(0)
    const ready = started.ready()
    await started.start() && await ready
    await started.stop()
    const abandoned = new Telepathine(4712)
    abandoned.ready().catch(() => {})
    await abandoned.stop()
    const cancelled = new Telepathine(0).start()
    await cancelled.stop()
    await cancelled.ready().catch(() => {})`
  const args = ['--import', 'tsx', '--input-type=module', '--eval', source]
  // On Node.js 26, tap puts --no-warnings into NODE_OPTIONS.
  const { stderr } = await promisify(execFile)(process.execPath, args, { env: childEnv() })
  t.match(stderr, /ready\(\) of 127\.0\.0\.1:4711 waits for start\(\), which was never called/)
  t.equal(stderr.match(/waits for start/g)?.length, 1)
})
