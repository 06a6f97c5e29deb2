/** Tests the startup behavior of the programs in the guides. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { readPage } from '../fixtures/markdown.js'
import { GuideRunner } from '../fixtures/guide-runner.js'

t.jobs = 2
t.setTimeout(fileTimeoutMs)

/** Code to prepend to a program so that it sends itself SIGTERM as soon as it first yields. */
const earlySignal = "queueMicrotask(() => process.kill(process.pid, 'SIGTERM'))\n"

/** The programs from the guides that are meant to be deployed in containers. */
const programs = ['durable', 'machines', 'persistence', 'postgres', 'service', 'stopping'].flatMap((page) =>
  readPage(`docs/${page}.md`)
    .blocks.filter(({ code }) => /^\/\/ \w+\.m?js\n/.test(code) && code.includes('stopOnSignals'))
    .map(({ code, line }) => ({ name: `docs/${page}.md:${line}`, code })),
)

for (const { name, code } of programs) {
  t.test(`the program at ${name} exits cleanly on a SIGTERM during startup`, async (t) => {
    const env = { PORT: '0', ADDRESS: '127.0.0.1', DATA_DIR: 'data', SESSION_SECRET: 'secret' }
    const secrets = { NETWORK_KEY: 'dev-only-network-key', HTTP_TOKEN: 'dev-only-token' }
    const newcomer = await GuideRunner.create(t, { ...env, ...secrets, DATABASE_URL: 'file:queue' })
    for (const each of ['express', 'express-session', 'express-rate-limit', 'socket.io']) await newcomer.link(each)
    writeFileSync(join(newcomer.folder, 'program.mjs'), earlySignal + code)
    const running = newcomer.start(`node program.mjs 0 ${code.includes('[port, directory') ? 'data' : ''}`)
    t.equal(await running.ended, 0, running.output)
  })
}

t.test('the flags.js example keeps its map after both of its processes are stopped and restarted', async (t) => {
  const blocks = readPage('docs/persistence.md').blocks
  const newcomer = await GuideRunner.create(t)
  await newcomer.follow(blocks.find(({ code }) => code.startsWith('// flags.js'))!)
  const terminals = blocks.find(({ code }) => code.startsWith('node flags.js'))!
  await newcomer.follow(terminals)
  await newcomer.leave()
  await newcomer.follow({ ...terminals, code: terminals.code.replace(' beta', '') })
})
