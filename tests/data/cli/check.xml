<testsuite name="pilothouse check" tests="10" failures="5">
  <testcase classname="check" name="quorum"><system-out>controller 1 leads in term 0</system-out></testcase>
  <testcase classname="check" name="members"><failure message="controller-3 does not respond">start that controller, or repair the network to it; if it is lost for good, follow `pilothouse help recovery`</failure></testcase>
  <testcase classname="check" name="members"><failure message="controller-4 does not respond">start that controller, or repair the network to it; if it is lost for good, follow `pilothouse help recovery`</failure></testcase>
  <testcase classname="check" name="members"><system-err>controller-4 is drained; after the maintenance, run `pilothouse cluster undrain 4`</system-err></testcase>
  <testcase classname="check" name="tolerance"><system-err>if one more controller fails, the cluster may accept no changes; routers would keep forwarding; stop no other controller until all voters are in service and reach each other</system-err></testcase>
  <testcase classname="check" name="lag"><failure message="controller-2 lags far behind the leader">wait until it has caught up; if it does not, check its disk and its network</failure></testcase>
  <testcase classname="check" name="hashes"><failure message="the data of controller-2 differs from the leader&apos;s">replace the controller that `pilothouse cluster upgrade status` shows to differ from the majority</failure></testcase>
  <testcase classname="check" name="versions"><system-err>an upgrade is unfinished: the controllers run 0.4.0, 0.5.0 at feature level 0; complete it as `pilothouse help upgrades` describes</system-err></testcase>
  <testcase classname="check" name="certificates"><failure message="the first to expire (ca-routers of controller-1) has 0 days left">renew it: `pilothouse pki rotate`</failure></testcase>
  <testcase classname="check" name="addresses"><system-err>controller-1 does not reach the peer port of controller 2: &lt;refused&gt;; open that port in the firewall, and check the address in `pilothouse cluster members`</system-err></testcase>
</testsuite>
