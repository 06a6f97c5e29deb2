/** Tests examples/notes in a browser. */
import type { Page } from 'playwright-core'
import t, { type Test } from 'tap'
import { browserOfFile } from '../dashboard/fixtures/browser.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { GuideRunner, type RunningCommand } from '../fixtures/guide-runner.js'
import { freePorts } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { noPostgres, postgres } from '../queue/fixtures/postgres.js'

t.setTimeout(fileTimeoutMs)
const browser = await browserOfFile()
const newcomer = await GuideRunner.create(t)
await newcomer.bring('examples')
for (const name of ['express', 'express-session', 'express-rate-limit', 'socket.io']) await newcomer.link(name)

/**
 * Runs a rolling deploy of the notes example, and checks in a browser that its state survives.
 *
 * @param url the database URL, or an empty string to use a file queue
 */
async function deploy(t: Test, url: string): Promise<void> {
  const first = await freePorts(2)
  const all: RunningCommand[] = []
  const start = async (at: number): Promise<RunningCommand> => {
    const seed = url === '' ? `:${first + 1 - at}` : ''
    const running = newcomer.start(`DATABASE_URL=${url} exec node examples/notes/server.js ${first + at} ${seed}`)
    all.push(running)
    t.ok(await running.says((text) => text.includes('is up')), running.output)
    return running
  }
  const stop = async (running: RunningCommand): Promise<void> => {
    running.child.kill('SIGTERM')
    t.equal(await running.ended, 0, running.output)
  }
  const context = await browser.newContext()
  t.teardown(() => context.close())
  context.setDefaultTimeout(60_000)
  const open = async (at: number): Promise<Page> => {
    const page = await context.newPage()
    await page.goto(`http://127.0.0.1:${first + at}/`)
    return page
  }
  const shown = (page: Page, text: string) => page.getByText(`anna: ${text}`, { exact: true }).waitFor()
  const published = (): string[] => all.flatMap(({ output }) => output.match(/(?<=^published ).*/gm) ?? [])
  const post = async (at: number, path: string, data: object): Promise<number> =>
    (await context.request.post(`http://127.0.0.1:${first + at}${path}`, { data })).status()

  const old = await Promise.all([start(0), start(1)])
  const one = await open(0)
  await one.getByLabel('Name').fill('anna')
  await one.getByRole('button', { name: 'Log in' }).click()
  await one.getByLabel('Note of anna').waitFor()
  const other = await open(1)
  await other.getByLabel('Note of anna').pressSequentially('<b>tea</b> at five o’clock')
  for (const page of [one, other]) await shown(page, '<b>tea</b> at five o’clock')
  t.ok(published().length < 13, `26 keys gave ${published().length} jobs`)

  // The draft must survive the shutdown of the process that received it.
  await Promise.all([one.waitForResponse('**/draft'), one.getByLabel('Note of anna').fill('before the deploy')])
  await stop(old[0])
  await shown(other, 'before the deploy')
  await one.getByLabel('Note of anna').fill('during the deploy')
  await one.getByText('The server is away').waitFor()
  const fresh = [await start(0)]
  await stop(old[1])
  fresh.push(await start(1))
  for (const page of [one, other]) await shown(page, 'during the deploy')
  await other.getByLabel('Note of anna').fill('after the deploy')
  for (const page of [one, other]) await shown(page, 'after the deploy')
  await until(() => published().includes('"after the deploy"'))
  const once = ['"after the deploy"', '"before the deploy"', '"during the deploy"']
  t.strictSame(
    published()
      .filter((text) => text.includes('deploy'))
      .sort(),
    once,
  )

  for (const text of [undefined, {}, 'x'.repeat(1_001)]) t.equal(await post(0, '/draft', { text }), 400)
  await one.getByRole('button', { name: 'Log out' }).click()
  await one.getByLabel('Name').waitFor()
  await other.getByLabel('Note of anna').fill('too late')
  await other.getByText('Log in first.').waitFor()

  const logins = await Promise.all([0, 1, 0, 1, 0, 1].map((at) => post(at, '/login', { name: '' })))
  t.strictSame(
    logins.sort((a, b) => a - b),
    [400, 400, 400, 400, 429, 429],
    'the login before the deploy still counts',
  )
  await one.getByRole('button', { name: 'Log in' }).click()
  await one.getByText('Too many requests').waitFor()
  await Promise.all(fresh.map(stop))
}

t.test('a login session, a draft note and a rate limit survive a rolling deploy with a file queue', (t) =>
  deploy(t, ''),
)

t.test('a session, a draft and a rate limit survive a rolling deploy', { skip: noPostgres ?? false }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  await deploy(t, server.url)
})
