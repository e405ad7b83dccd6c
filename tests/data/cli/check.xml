<testsuite name="pilothouse check" tests="10" failures="5">
  <testcase classname="check" name="quorum"><system-out>controller 1 leads in term 0</system-out></testcase>
  <testcase classname="check" name="members"><failure message="controller-3 does not respond">start it, or run `pilothouse cluster replace`</failure></testcase>
  <testcase classname="check" name="members"><failure message="controller-4 does not respond">start it, or run `pilothouse cluster replace`</failure></testcase>
  <testcase classname="check" name="members"><system-err>controller-4 is drained; after the maintenance, run `pilothouse cluster undrain`</system-err></testcase>
  <testcase classname="check" name="tolerance"><system-err>0 voters may fail; three voters that are up tolerate one failure</system-err></testcase>
  <testcase classname="check" name="lag"><failure message="controller-2 lags far behind">wait, or look at its disk and its network</failure></testcase>
  <testcase classname="check" name="hashes"><failure message="the state differs on controller-2">see `pilothouse cluster upgrade status`</failure></testcase>
  <testcase classname="check" name="versions"><system-err>0.4.0, 0.5.0 at feature level 0; complete the upgrade: `pilothouse help upgrades`</system-err></testcase>
  <testcase classname="check" name="certificates"><failure message="the first to expire (ca-routers of controller-1) has 0 days left">renew it: `pilothouse pki rotate`</failure></testcase>
  <testcase classname="check" name="addresses"><system-err>controller-1 does not reach the peer port of controller 2: &lt;refused&gt;; check the process, the firewall and `pilothouse cluster members`</system-err></testcase>
</testsuite>
