import t from 'tap'
import { deploy } from './fixtures/deploy.js'

t.setTimeout(900_000)
t.test('three web processes are replaced 30 times with the times of the guide', { timeout: 900_000 }, (t) =>
  deploy(t, 30, 5_000),
)
