import { useFakeTimers } from 'sinon'
import t from 'tap'
import { Progress } from './progress.js'
import { Report } from './report.js'

function shownOn(output: { isTTY?: boolean; columns?: number }): string[] {
  const clock = useFakeTimers({ toFake: ['setInterval', 'clearInterval', 'Date'] })
  let text = ''
  const report = new Report('quick/others', 0)
  const progress = new Progress({ ...output, write: (more) => (text += more) }, [report], 2)
  clock.tick(500)
  for (const line of ['# file: a.ts', 'ok 1', 'ok 2', '# file: b.ts', 'not ok 3']) report.read(line, 0)
  clock.tick(500)
  progress.end()
  clock.tick(500)
  clock.restore()
  return text.split('\r\u001B[K')
}

t.test('shows progress on one terminal line, and erases it at the end', async (t) => {
  const lines = ['0 of 2 files, 0 passed, 0 failed, 0 s', '1 of 2 files, 2 passed, 1 failed, 1 s']
  t.strictSame(shownOn({ isTTY: true }), ['', ...lines, ''])
  t.strictSame(shownOn({ isTTY: true, columns: 7 }), ['', '0 of 2', '1 of 2', ''], 'the line fits')
})

t.test('prints no progress to a pipe', async (t) => {
  t.strictSame(shownOn({}), [''])
})
